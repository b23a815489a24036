//! Checks whether an application's tokio runtime can drive a connection.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::time::Duration;

use tokio::runtime::Handle;

thread_local! {
    static IS_CHECKING: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether `runtime` has I/O and timers enabled. Call it before opening a connection on an
/// application's runtime.
///
/// Tokio has no API that reports this, and panics when a disabled driver is used. This function
/// catches that panic. To keep it from being printed, the first call wraps the process's panic hook;
/// every other panic still reaches the hook. With `panic = "abort"`, it always returns `true`.
pub fn can_drive_connections(runtime: &Handle) -> bool {
    if cfg!(panic = "abort") {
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
    // An I/O error, such as a lack of descriptors, says nothing about the runtime.
    result.is_ok()
}

fn use_drivers(runtime: &Handle) -> io::Result<()> {
    let _context = runtime.enter();
    drop(tokio::time::sleep(Duration::ZERO));
    // The sockets are only registered, and carry no traffic.
    #[cfg(unix)]
    let registered = tokio::net::UnixStream::pair();
    #[cfg(not(unix))]
    let registered = std::net::UdpSocket::bind("127.0.0.1:0").and_then(|socket| {
        socket.set_nonblocking(true)?;
        tokio::net::UdpSocket::from_std(socket)
    });
    registered.map(drop)
}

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
