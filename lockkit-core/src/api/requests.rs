//! Runs the requests that belong to no claim.

use std::time::Duration;

use tokio::sync::oneshot;

use super::{Core, resolve};
use crate::machine::admission::Priority;
use crate::machine::timing;
use crate::runtime::background;
use crate::types::{BootInstant, Error, Result};

/// # For backends: requests outside a claim
impl Core {
    /// Returns the timeout for requests that do not belong to a claim, such as a ping.
    pub fn op_timeout(&self) -> Duration {
        let settings = &self.0.settings;
        settings.op_timeout_for(settings.ttl).min(settings.ttl).min(resolve::MAX_LEASE)
    }

    /// Runs a request that does not belong to a claim, such as a ping, on the background runtime.
    ///
    /// That runtime drives the client's connections, so the caller may use any executor and cannot
    /// tie up a connection by no longer polling.
    ///
    /// # Errors
    /// The error of `future`, or an error if it panics or the background runtime cannot be started.
    ///
    /// # Cancel safety
    /// If this call is cancelled, `future` continues in the background.
    pub async fn run<T>(
        &self,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        // Boxed first, because the block would otherwise reserve its size twice.
        let future = Box::pin(future);
        let task = background::get_or_start()?.spawn_boxed(Box::pin(async move {
            // The caller may have been cancelled.
            let _ = sender.send(future.await);
        }));

        let panicked = || Error::unavailable("the backend panicked; this is a bug in the backend");
        task.await.map_err(|error| panicked().with_source(error))?;
        result.await.map_err(|_| panicked())?
    }

    /// Like [`run`](Self::run), for a request that is safe to repeat. If it fails with
    /// [`Error::Unavailable`], it is retried once, because its connection may have been stale. It
    /// is also retried while a [slow connection](Self::set_connect_timeout) is being opened.
    ///
    /// # Errors
    /// The error of the last attempt.
    ///
    /// # Cancel safety
    /// If this call is cancelled, the current attempt continues in the background.
    pub async fn run_with_retry<T, F>(&self, mut request: impl FnMut() -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let op_timeout = self.op_timeout();
        let deadline = BootInstant::now() + timing::try_timeout(op_timeout, self.connect_timeout());
        // A backend may give up slightly early to report a more precise error. That is a timeout too.
        let margin = op_timeout / 8;
        let mut attempts = 0_u32;
        loop {
            let sent = BootInstant::now();
            let result = self.run(request()).await.map_err(|e| self.0.client.reclassify(e));
            let now = BootInstant::now();
            attempts = attempts.saturating_add(1);
            let retries = matches!(result, Err(Error::Unavailable(_)))
                && now + margin < deadline
                && timing::retries_at_once(attempts, now.since(sent), op_timeout)
                && self.0.client.allows_repeat(Priority::Acquire);
            if !retries {
                return result;
            }
        }
    }
}
