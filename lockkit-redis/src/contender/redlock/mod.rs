//! Redlock: a claim is held if a majority of independent instances has granted it.
//!
//! The algorithm is from "Distributed Locks with Redis" in the Redis documentation (S. Sanfilippo).
//! The client sends an acquire attempt to all instances concurrently. It holds the lock if a
//! majority grants the claim and the lease, counted from before the first request, has not expired.
//! Otherwise it releases all partial grants and retries after a random delay.
//!
//! This implementation also requires a quorum to renew, stops waiting once the outcome is certain,
//! reports a busy key only on evidence of a holder, and cleans up after unacknowledged requests for
//! one TTL.
//!
//! There is no fair queue and there are no fencing tokens, because the instances share no clock or
//! counter. There are no permits, because overlapping quorums could grant almost twice the limit.
//!
//! An undecided attempt, `close`, detaching, a release with `min_hold` and the watermark operations
//! wait up to about 500 ms for a slow minority. A `try_acquire` then treats those instances as
//! down.

mod cleanup;
pub(crate) mod contender;
pub(crate) mod fan_out;
pub(crate) mod instance;
mod own_releases;
mod pending_releases;
mod renewal;
mod state;
mod vote_request;
pub(crate) mod votes;

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{ErrorClass, Outcome, RenewalBatcher};
use lockkit_core::url::Address;
use lockkit_core::{Core, Error, Key};

use self::fan_out::majority;
use self::instance::{Instance, RunIds};
use self::own_releases::OwnReleases;
use self::renewal::BatchRenewer;
use crate::client::connector::Connector;
use crate::client::task::join_few;
use crate::error::{BackendError, BackendErrorExt, most_actionable};
use crate::format::keys::Keys;
use crate::format::namespace::Namespace;
use crate::notify::Notifier;
use crate::notify::source::Source;

/// Limits how long an unresponsive instance can delay closing the client.
const MAX_CLOSE_WAIT: Duration = Duration::from_millis(500);

/// The state that all claims of one Redlock client share.
pub(crate) struct RedlockBackend {
    pub(crate) core: Core,
    pub(crate) instances: Vec<Arc<Instance>>,
    notifier: Notifier,
    own_releases: Arc<OwnReleases>,
    renewals: RenewalBatcher<BatchRenewer>,
    pub(crate) namespace: Namespace,
}

impl RedlockBackend {
    pub(crate) fn new(
        core: Core,
        addresses: &[Address],
        connector: &Arc<Connector>,
        namespace: Namespace,
    ) -> Self {
        let run_ids = Arc::new(RunIds::default());
        let instance = |(index, address): (usize, &Address)| {
            Instance::new(&core, index, address.clone(), connector, &namespace.prefix, &run_ids)
        };
        let instances: Vec<_> = addresses.iter().enumerate().map(instance).collect();
        let source =
            |instance: &Arc<Instance>| Source::new(&instance.client, Arc::clone(connector));
        let sources = instances.iter().map(source).collect();
        let notifier = Notifier::new(core.clone(), sources, majority(addresses.len()));
        let renewals = RenewalBatcher::new(BatchRenewer { instances: instances.clone() });
        Self { core, instances, notifier, own_releases: Arc::default(), renewals, namespace }
    }

    pub(crate) fn keys(&self, key: &Key) -> Keys {
        self.namespace.keys(key)
    }

    pub(crate) fn majority(&self) -> usize {
        majority(self.instances.len())
    }

    /// See [`quorum_error`].
    pub(crate) fn quorum_error(&self, failed: &[(usize, BackendError)], required: usize) -> Error {
        quorum_error(&self.instances, failed, required)
    }

    /// Waits briefly for the requests to a slow minority, and closes the connections. Operations do
    /// not wait for those requests, so a process that exits now could leave its claim there.
    pub(crate) async fn close(&self) {
        let instances = self.instances.clone();
        let limit = MAX_CLOSE_WAIT.min(self.core.background_deadline().short_delay());
        let close = async move {
            let finished = instances.iter().map(|instance| instance.tasks_finished()).collect();
            let _ = tokio::time::timeout(limit, join_few(finished)).await;
            for instance in &instances {
                instance.client.close();
                instance.shut_down();
                instance.pending_releases.notify();
            }
            Ok(())
        };
        // This completes even if the caller stops waiting. It fails only without a background
        // runtime, in which case there are no connections to close.
        let _ = self.core.run(close).await;
    }
}

impl Drop for RedlockBackend {
    fn drop(&mut self) {
        for instance in &self.instances {
            instance.shut_down();
        }
    }
}

/// The error for an operation that succeeded on fewer than `required` instances. It is
/// retryable unless all failures are permanent, or the permanent ones alone rule out success.
fn quorum_error(
    instances: &[Arc<Instance>],
    failed: &[(usize, BackendError)],
    required: usize,
) -> Error {
    let message = format!(
        "{} of {} servers failed, but {required} must succeed",
        failed.len(),
        instances.len()
    );
    let permanent: Vec<_> = failed.iter().filter(|(_, error)| !error.is_retryable()).collect();
    let is_permanent =
        permanent.len() == failed.len() || permanent.len() + required > instances.len();
    let class = match permanent.first() {
        Some((_, error)) if is_permanent => error.class,
        _ => ErrorClass::Unavailable,
    };
    with_causes(class, message, instances, failed)
}

/// An error that names the `failed` instances. If it is retryable and one of them is in its grace
/// period, it has that instance's [`Error::grace_period_left`], so that jobs wait.
fn with_causes(
    class: ErrorClass,
    message: String,
    instances: &[Arc<Instance>],
    failed: &[(usize, BackendError)],
) -> Error {
    let with_address = |(index, error): &(usize, BackendError)| {
        error.clone().with_address(instances[*index].address())
    };
    let causes: Vec<_> = failed.iter().map(with_address).collect();
    if class == ErrorClass::Unavailable
        && let Some(cause) = causes.iter().find(|cause| cause.is_grace_period())
    {
        return cause.clone().context(message).into();
    }

    let text = causes.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    let error = BackendError::new(class, Outcome::Unknown, message);
    match most_actionable(causes) {
        Some(cause) => error.with_source(Error::from(cause)).with_source_text(text).into(),
        None => error.into(),
    }
}
