//! Checks whether an application's tokio runtime can drive a connection.
//!
//! A runtime can be built without I/O or timers. Tokio has no API that reports this, and panics
//! when either is used. The check therefore catches that panic, and keeps it from reaching the
//! panic hook.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::time::Duration;

use tokio::runtime::Handle;

thread_local! {
    static IS_CHECKING: Cell<bool> = const { Cell::new(false) };
}

/// Whether `runtime` has I/O and timers enabled.
pub(super) fn can_drive_connections(runtime: &Handle) -> bool {
    if cfg!(panic = "abort") {
        // The panic could not be caught.
        return true;
    }
    if std::thread::panicking() {
        // The hook cannot be changed during a panic.
        return false;
    }
    wrap_panic_hook();
    IS_CHECKING.set(true);
    let result = catch_unwind(AssertUnwindSafe(|| use_drivers(runtime)));
    IS_CHECKING.set(false);
    matches!(result, Ok(Ok(())))
}

fn use_drivers(runtime: &Handle) -> io::Result<()> {
    let _context = runtime.enter();
    drop(tokio::time::sleep(Duration::ZERO));
    #[cfg(unix)]
    tokio::net::UnixStream::pair()?;
    Ok(())
}

/// Forwards every panic to the current hook, except those of the check.
fn wrap_panic_hook() {
    static WRAPPED: Once = Once::new();
    WRAPPED.call_once(|| {
        let hook = take_hook();
        set_hook(Box::new(move |panic| {
            if !IS_CHECKING.get() {
                hook(panic);
            }
        }));
    });
}
