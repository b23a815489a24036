//! The thread that drives the requests of blocking callers.
//!
//! A caller may be blocking a worker thread of the application's runtime. Its future would deadlock
//! if it needed that runtime for a wakeup or a connection, so it runs on a dedicated thread. The
//! background runtime is not used, because it must stay free for renewals.

use std::sync::OnceLock;
use std::sync::mpsc::sync_channel;

use tokio::runtime::{Handle, Runtime};

use crate::runtime::CallerSpan;
use crate::runtime::background::start_with_runtime;
use crate::runtime::fork::ForkGuard;
use crate::types::{Error, Result};
use crate::util::Mutex;

struct Driver {
    runtime: Handle,
    fork_guard: ForkGuard,
}

static DRIVER: OnceLock<Driver> = OnceLock::new();
static STARTING: Mutex<()> = Mutex::new(());

/// Runs `future` on the driver thread and blocks until it completes.
///
/// # Errors
/// If the driver thread is unavailable or `future` panics.
pub(super) fn wait<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = sync_channel(1);
    let future = CallerSpan::attach(future);
    driver()?.runtime.spawn(async move {
        let output = future.await;
        // A blocking call cannot be cancelled, so the receiver exists.
        let _ = sender.send(output);
    });
    receiver.recv().map_err(|e| {
        Error::unavailable("the backend panicked; this is a bug in the backend").with_source(e)
    })
}

fn driver() -> Result<&'static Driver> {
    let driver = match DRIVER.get() {
        Some(driver) => driver,
        None => start()?,
    };
    driver.fork_guard.ensure_same_process()?;
    Ok(driver)
}

fn start() -> Result<&'static Driver> {
    let _starting = STARTING.lock();
    if let Some(driver) = DRIVER.get() {
        return Ok(driver);
    }
    let fork_guard = ForkGuard::new()?;
    let failed = |e| Error::unavailable("cannot start a thread for blocking calls").with_source(e);
    let run_forever = |runtime: Runtime| runtime.block_on(std::future::pending::<()>());
    let runtime = start_with_runtime("lockkit-blocking", run_forever).map_err(failed)?;
    Ok(DRIVER.get_or_init(|| Driver { runtime, fork_guard }))
}
