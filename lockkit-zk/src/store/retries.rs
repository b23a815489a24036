//! Decides whether an operation repeats a failed request.

use lockkit_core::support::ErrorClass;

use super::Store;
use crate::client::retry_delay;
use crate::error::{RequestError, can_retry_now};

/// The retries of one operation, which its caller bounds with a timeout.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    refreshed_credentials: bool,
}

impl Retries {
    /// Prepares a retry after `error`, or returns `false` if it would fail again. A denied request
    /// is retried once, because an ACL may have changed together with the password.
    pub(crate) async fn prepare(&mut self, store: &Store, error: &RequestError) -> bool {
        if can_retry_now(error) {
            retry_delay().await;
            return true;
        }
        error.class == ErrorClass::Permission
            && !std::mem::replace(&mut self.refreshed_credentials, true)
            // Boxed, because this rarely used future would enlarge that of every operation.
            && Box::pin(store.sessions.refresh_credentials()).await
    }
}
