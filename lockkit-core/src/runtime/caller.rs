//! Chooses the runtime whose connection carries a request, and detects when it has stalled.
//!
//! A tokio runtime without I/O or timers can be detected only by catching a panic, which the process's
//! panic hook prints.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::timeout;

use super::per_runtime::runs_tasks;
use super::{on_background_runtime, until_handed_off};

/// A runtime that does not start a new task within this time is considered stalled.
const PROBE_TIMEOUT: Duration = Duration::from_millis(25);

/// The tokio runtime, if any, in which the application created a claim.
///
/// A connection on that runtime saves two thread switches per request. The application can block or
/// drop its runtime, so only requests that it polls itself may use such a connection.
#[derive(Debug, Clone, Default)]
pub struct CallerRuntime(Option<Handle>);

impl CallerRuntime {
    /// Captures the current runtime. Call it when creating the [`Contender`](crate::Contender),
    /// whose methods run in the context of the background runtime.
    pub fn current() -> Self {
        Self(Handle::try_current().ok())
    }

    /// The runtime for a request that starts now. `None` selects the background runtime.
    pub fn for_request(&self) -> Option<&Handle> {
        if on_background_runtime() { None } else { self.0.as_ref() }
    }
}

/// Awaits a `request` whose connection is driven by `runtime`, or returns `None` if that runtime is
/// blocked or has shut down. The outcome of the request is then unknown.
///
/// The runtime is probed once, `grace` after the request was handed off to the background runtime.
///
/// # Cancel safety
/// As cancel-safe as `request`.
pub async fn unless_stalled<T>(
    runtime: &Handle,
    grace: Duration,
    mut request: impl Future<Output = T> + Unpin,
) -> Option<T> {
    if let Some(response) = until_handed_off(&mut request).await {
        return Some(response);
    }
    if let Ok(response) = timeout(grace, &mut request).await {
        return Some(response);
    }
    if runs_tasks(runtime, PROBE_TIMEOUT).await { Some(request.await) } else { None }
}
