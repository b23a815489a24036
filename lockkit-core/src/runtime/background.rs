//! The two background threads of a process, which run regardless of the caller's runtime.
//!
//! The background runtime runs backend code: waits, renewals and cleanup. The watchdog thread runs
//! the timers and sends no requests, so it reports an expiry even while a database driver blocks
//! the background runtime.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

use super::fork::ForkGuard;
use super::logging;
use super::timers::Timers;
use crate::types::{Error, Result};
use crate::util::Mutex;

/// A handle to the background runtime and the watchdog's timers.
#[derive(Debug)]
pub(crate) struct Background {
    handle: Handle,
    timers: Arc<Timers>,
    fork_guard: ForkGuard,
}

static BACKGROUND: OnceLock<Background> = OnceLock::new();
static STARTING: Mutex<()> = Mutex::new(());

thread_local! {
    static IS_BACKGROUND_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the caller is on the thread of the background runtime. Makes no system call.
pub fn on_background_runtime() -> bool {
    // `try_with` fails only while a thread exits, which the background thread never does.
    IS_BACKGROUND_THREAD.try_with(Cell::get).unwrap_or(false)
}

/// Awaits `future` until it completes or is handed off to the background runtime.
///
/// A request starts on the caller's task and is handed off if it is slow or dropped. This function
/// returns `None` if `future` is still pending at that point. Pass `future` by mutable reference to
/// resume it afterwards.
///
/// # Cancel safety
/// Cancel-safe if `future` is.
pub async fn until_handed_off<T>(mut future: impl Future<Output = T> + Unpin) -> Option<T> {
    poll_fn(|cx| match Pin::new(&mut future).poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending if on_background_runtime() => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    })
    .await
}

/// Returns the background runtime, starting it on first use.
///
/// # Errors
/// If the process is out of threads or descriptors, or was forked after the runtime started.
/// Threads do not survive a fork, so the child could not renew leases.
pub(crate) fn get_or_start() -> Result<&'static Background> {
    let thread = match BACKGROUND.get() {
        Some(thread) => thread,
        None => start()?,
    };
    thread.fork_guard.ensure_same_process()?;
    Ok(thread)
}

/// The background runtime, if it runs in this process.
pub(crate) fn running() -> Option<&'static Background> {
    BACKGROUND.get().filter(|thread| thread.fork_guard.is_same_process())
}

/// Prepares the calling thread for backend code until the result is dropped: enters the background
/// runtime, if it was started, and mutes the drivers' logging. Harmless after a fork.
pub(crate) fn context() -> impl Sized {
    (BACKGROUND.get().map(|thread| thread.handle.enter()), logging::mute())
}

/// Drops a value that may own timers or sockets, whose destructors need a runtime.
pub(crate) fn drop_in_context(value: impl Send + 'static) {
    // A runtime cannot be entered from a thread-local destructor.
    if Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
        return match running() {
            Some(thread) => thread.spawn(async move { drop(value) }),
            None => drop(value),
        };
    }
    let _context = context();
    // A panicking destructor must not prevent the release of the claim.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(value)));
}

fn start() -> Result<&'static Background> {
    let _starting = STARTING.lock();
    if let Some(thread) = BACKGROUND.get() {
        return Ok(thread);
    }
    let failed = |what: &str, e: std::io::Error| Error::unavailable(what).with_source(e);
    let fork_guard = ForkGuard::new()?;
    let timers = Arc::new(Timers::new().map_err(|e| failed("cannot create a timer", e))?);
    // The watchdog keeps the sender, so the background runtime exits if the watchdog fails to
    // start.
    let (running, stopped) = tokio::sync::oneshot::channel::<()>();
    let handle = start_with_runtime("lockkit", move |runtime| {
        IS_BACKGROUND_THREAD.set(true);
        let _ = runtime.block_on(stopped);
    })
    .map_err(|e| failed("cannot start the background runtime", e))?;
    let watchdog = Arc::clone(&timers).run();
    start_with_runtime("lockkit-watchdog", move |runtime| {
        let _running = running;
        runtime.block_on(watchdog);
    })
    .map_err(|e| failed("cannot start the watchdog thread", e))?;
    Ok(BACKGROUND.get_or_init(|| Background { handle, timers, fork_guard }))
}

/// Spawns a thread that passes a new runtime to `work`, and returns the runtime's handle.
///
/// The runtime is built on the new thread. Otherwise a failed spawn would drop it on the caller's
/// thread, which panics in async code.
pub(crate) fn start_with_runtime(
    name: &str,
    work: impl FnOnce(Runtime) + Send + 'static,
) -> std::io::Result<Handle> {
    let (sender, receiver) = sync_channel(1);
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || {
        logging::mute_thread();
        // Mute again after each wakeup, because the application may install its logger later.
        let built = Builder::new_current_thread()
            .enable_all()
            .on_thread_unpark(logging::mute_thread)
            .build();
        let handle = built.as_ref().map(|runtime| runtime.handle().clone());
        // The send cannot fail, because the caller is blocked on the receiver.
        let _ = sender.send(handle.map_err(|e| std::io::Error::new(e.kind(), e.to_string())));
        if let Ok(runtime) = built {
            work(runtime);
        }
    })?;
    receiver.recv().map_err(std::io::Error::other)?
}

impl Background {
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(crate) fn timers(&self) -> &Arc<Timers> {
        &self.timers
    }

    /// Spawns `future` as a detached task.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(future));
    }

    /// With one type of future, tokio's task code is compiled only once.
    pub(crate) fn spawn_boxed(
        &self,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> JoinHandle<()> {
        self.handle.spawn(future)
    }
}
