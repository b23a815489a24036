//! The methods of [`Core`] that applications call.
//!
//! rustdoc lists `impl` blocks in the order of their modules, so this one's name must sort first.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Core, resolve};
use crate::backend::{CredentialsCache, CredentialsProvider, FenceOffset, Settings};
use crate::events::{Events, Subscriber};
use crate::types::{BootInstant, Capabilities, Error, Fencing, Result};

/// # For applications
impl Core {
    /// Returns a stream of this client's future events.
    pub fn events(&self) -> Events {
        self.0.client.events.subscribe()
    }

    /// Delivers this client's future events to `subscriber`, for as long as the client lives.
    pub fn subscribe(&self, subscriber: impl Subscriber) {
        self.0.client.events.add(Box::new(subscriber));
    }

    /// Waits until subscribers have handled all queued events and warnings have been logged.
    /// Returns `false` if `timeout` elapses first.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn flush_events(&self, timeout: Duration) -> bool {
        self.0.client.events.flush(BootInstant::now() + timeout).await
    }

    /// Returns all distinct warnings so far, including those emitted while connecting, before the
    /// application could subscribe to events.
    pub fn warnings(&self) -> Vec<Arc<str>> {
        self.0.warnings.lock().clone()
    }

    /// Makes every new connection authenticate with credentials from `provider`, instead of those
    /// in the URL. Call it before the client's first request. A named lock then has connections of its own.
    ///
    /// It has no effect if lockkit does not open the connections: on the in-memory and SQLite
    /// backends, and with an application's own etcd or ZooKeeper client.
    pub fn set_credentials_provider(&self, provider: impl CredentialsProvider) {
        let cache = Arc::new(CredentialsCache::new("the credentials provider", provider, None));
        self.set_credentials(&cache);
    }

    fn set_credentials(&self, cache: &Arc<CredentialsCache>) {
        let backend = self.backend();
        let previous = backend.0.credentials.lock().replace(Arc::clone(cache));
        drop(previous);
        for part in backend.parts() {
            if !part.0.own_credentials.load(Ordering::Acquire) {
                part.set_credentials(cache);
            }
        }
    }

    /// Returns the backend's capabilities.
    pub fn capabilities(&self) -> &Capabilities {
        &self.0.capabilities
    }

    /// The client's defaults.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Validates the client's defaults. Call it at startup to detect settings that would make every
    /// acquire fail.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the TTL is outside the backend's range or too short for
    /// `stop_margin`, `op_timeout` is zero, or `fence_offset` is set on a backend without fencing tokens.
    pub fn check_settings(&self) -> Result<()> {
        let settings = &self.0.settings;
        let has_tokens = self.0.capabilities.fencing != Fencing::None;
        if settings.fence_offset != FenceOffset::ZERO && !has_tokens {
            return Err(Error::configuration(format!(
                "`fence_offset` is set, but this `{}` client issues no fencing tokens",
                self.0.capabilities.name
            )));
        }
        let Settings { ttl, op_timeout, stop_margin, .. } = *settings;
        resolve::check_times(ttl, op_timeout, stop_margin, &self.0.capabilities)
    }

    /// Returns the name that distinguishes this client from others in the application. It is
    /// the backend's name unless [`set_name`](Self::set_name) was called.
    pub fn name(&self) -> &str {
        self.0.client.name()
    }

    /// Sets the name of the client, which its events, metrics and logs carry. Only the first call
    /// has an effect.
    ///
    /// All processes should use the same names, because [`all`](crate::all) uses them to order
    /// acquires across stores.
    pub fn set_name(&self, name: &str) {
        self.0.client.set_name(name);
    }

    /// Returns the number of waiters in this client's local queues.
    pub fn waiting(&self) -> usize {
        self.0.client.queues.waiting()
    }
}
