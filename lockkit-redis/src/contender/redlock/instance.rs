//! The requests to one Redlock instance.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::{Mutex, Outcome};
use lockkit_core::url::Address;
use lockkit_core::{BootInstant, Core, Deadline};
use tokio::sync::{SetOnce, watch};

use super::cleanup::Cleanup;
use super::pending_releases::{PendingRelease, PendingReleases};
use super::state::QuorumState;
use crate::client::Client;
use crate::client::connector::Connector;
use crate::client::info::{self, Info};
use crate::client::node::{ConnectionRole, Node};
use crate::client::request::{Request, Response};
use crate::client::topology::Topology;
use crate::error::{BackendError, BackendErrorExt, Code};
use crate::format::{reply, scripts};

/// How long an instance counts as down after a failed vote. This exceeds the longest reconnect
/// delay, for which each request to a dead server waits.
const DOWN_FOR: Duration = Duration::from_secs(1);

/// One instance, with its connections and the releases that it has not acknowledged.
pub(crate) struct Instance {
    /// The position of the instance in the URL.
    pub(super) index: usize,
    pub(crate) node: Arc<Node>,
    pub(crate) client: Arc<Client>,
    pub(super) pending_releases: PendingReleases,
    run_ids: Arc<RunIds>,
    verified: AtomicBool,
    /// When the last request for a vote ended, if it failed.
    failed_at: Mutex<Option<BootInstant>>,
    /// Each attempt in flight holds a receiver, as does each release of a claim that may exist.
    tasks: watch::Sender<()>,
    /// Set once the client has been closed or dropped.
    shut_down: SetOnce<()>,
}

/// Maps each server's `run_id` to its instance index, to detect two addresses of one server.
#[derive(Debug, Default)]
pub(super) struct RunIds(Mutex<HashMap<String, usize>>);

impl Instance {
    pub(super) fn new(
        core: &Core,
        index: usize,
        address: Address,
        connector: &Arc<Connector>,
        prefix: &lockkit_core::Prefix,
        run_ids: &Arc<RunIds>,
    ) -> Arc<Self> {
        let node = Node::new(address, Arc::clone(connector));
        let topology = Topology::Single(Arc::clone(&node));
        Arc::new(Self {
            index,
            client: Client::new(core.clone(), topology, prefix.clone(), None, false),
            node,
            pending_releases: PendingReleases::default(),
            run_ids: Arc::clone(run_ids),
            verified: AtomicBool::new(false),
            failed_at: Mutex::new(None),
            tasks: watch::Sender::new(()),
            shut_down: SetOnce::new(),
        })
    }

    pub(crate) fn address(&self) -> &Address {
        self.node.address()
    }

    /// Counts as a running task until it is dropped.
    pub(super) fn track_task(&self) -> watch::Receiver<()> {
        self.tasks.subscribe()
    }

    pub(super) async fn tasks_finished(&self) {
        self.tasks.closed().await;
    }

    /// Limits background requests to one more `op_timeout`, so that an unresponsive instance does not
    /// keep the client's tasks and connections alive.
    pub(super) fn shut_down(&self) {
        let _ = self.shut_down.set(());
    }

    /// Checks that the server is supported and differs from the other instances. Accepts a server
    /// that rejects `INFO`.
    pub(crate) async fn verify(&self, deadline: Deadline) -> Result<Arc<Info>, BackendError> {
        let info = self.client.inspect_server(&self.node, deadline).await?;
        info::check_supported(&self.address().to_string(), &info)
            .map_err(|error| BackendError::from_error(&error, Outcome::NotSent))?;
        self.register_run_id(info.run_id())?;
        self.verified.store(true, Ordering::Release);
        Ok(info)
    }

    fn register_run_id(&self, run_id: &str) -> Result<(), BackendError> {
        let mut run_ids = self.run_ids.0.lock();
        if run_id.is_empty()
            || *run_ids.entry(run_id.to_owned()).or_insert(self.index) == self.index
        {
            return Ok(());
        }
        Err(BackendError::configuration(format!(
            "{} is the same server as another host in the URL and would vote twice; list \
             independent servers",
            self.address()
        )))
    }

    /// Sends `request` and records whether the instance is failing.
    pub(crate) async fn call(
        &self,
        role: ConnectionRole<'_>,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response, BackendError> {
        let is_background = matches!(role, ConnectionRole::Background);
        let given_up = async {
            self.shut_down.wait().await;
            tokio::time::sleep(deadline.op_timeout()).await;
        };
        let result = tokio::select! {
            biased;
            // A standalone server ignores the slot.
            result = self.client.call(0, role, request, deadline) => result,
            () = given_up, if is_background => {
                Err(BackendError::unknown("the Redis server did not respond"))
            }
        };
        self.pending_releases.record_result(result.is_ok());
        result.map_err(|error| error.with_address(self.address()))
    }

    /// Sends a request that changes a claim's expiry, and returns whether the claim exists.
    pub(super) async fn update_expiry(
        &self,
        role: ConnectionRole<'_>,
        request: &Request,
        deadline: Deadline,
    ) -> Result<bool, BackendError> {
        was_applied(self.call(role, request, deadline).await?)
    }

    /// Whether the instance has just failed. It still gets every request, but once a majority has
    /// responded, operations do not wait for it.
    pub(crate) fn is_down(&self) -> bool {
        self.failed_at.lock().is_some_and(|at| BootInstant::now() < at + DOWN_FOR)
    }

    /// Sends a request whose response counts towards a quorum. Verifies the instance on first use.
    pub(crate) async fn request_vote(
        &self,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response, BackendError> {
        let result = self.verify_and_send(request, deadline).await;
        // A stale connection says nothing about the server, and the repeat's vote may be needed.
        if !result.as_ref().is_err_and(|error| error.code == Some(Code::StaleConnection)) {
            *self.failed_at.lock() = result.is_err().then(BootInstant::now);
        }
        result
    }

    /// Records that a request for a vote was given up without a response.
    pub(super) fn record_silence(&self) {
        *self.failed_at.lock() = Some(BootInstant::now());
        self.pending_releases.record_result(false);
    }

    async fn verify_and_send(
        &self,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response, BackendError> {
        if !self.verified.load(Ordering::Acquire) {
            // Even if `INFO` goes unacknowledged, `request` itself has not been sent.
            let verified = self.verify(deadline).await;
            verified.map_err(|e| e.with_address(self.address()).with_outcome(Outcome::NotSent))?;
        }
        self.call(ConnectionRole::Background, request, deadline).await
    }

    /// Releases a claim and returns whether it existed.
    pub(super) async fn release(
        &self,
        state: &QuorumState,
        cleanup: Cleanup,
        deadline: Deadline,
    ) -> Result<bool, BackendError> {
        // An unverified server has received no acquire attempt, and may not support the script.
        if !self.verified.load(Ordering::Acquire) {
            return Ok(false);
        }
        let keys = &state.keys;
        let token = state.token.digits().to_vec();
        let channel = if cleanup.wake { keys.channel() } else { keys.quiet_channel() };
        let request = if cleanup.full {
            // Redlock has no fair queue, Redisson channel or permits.
            let args = vec![channel, token, b"0".to_vec(), Vec::new(), Vec::new()];
            Request::script(&scripts::RELEASE, keys, args)
        } else {
            Request::ReleasePlain { base: Arc::clone(keys.base()), value: token, channel }
        };
        let response = self.call(ConnectionRole::Background, &request, deadline).await?;
        let sent_twice = response.sent_twice;
        let freed = was_applied(response)?;
        if sent_twice && !freed {
            let message = format!("connection to {} failed during the release", self.address());
            return Err(BackendError::unknown(message));
        }
        Ok(freed)
    }

    /// Releases a claim in the background, with retries. Must be called in the context of the
    /// background runtime.
    pub(super) fn schedule_release(
        self: &Arc<Self>,
        state: &Arc<QuorumState>,
        cleanup: Cleanup,
        ttl: Duration,
        deadline: Deadline,
    ) {
        let mut release = PendingRelease::new(state, cleanup, ttl);
        let is_due = cleanup.not_before <= BootInstant::now();
        if is_due && (cleanup.granted || cleanup.in_doubt_attempts > 0) {
            release.task = Some(self.track_task());
        }
        if self.pending_releases.is_failing() || !is_due {
            // One retry task sends all postponed releases, instead of one task per claim.
            return PendingReleases::enqueue(self, vec![release]);
        }
        let instance = Arc::clone(self);
        tokio::spawn(async move {
            let remaining = release.send(&instance, deadline).await;
            PendingReleases::enqueue(&instance, remaining);
        });
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.pending_releases.notify();
    }
}

/// A malformed reply leaves the outcome unknown.
fn was_applied(response: Response) -> Result<bool, BackendError> {
    reply::applied(&response.first())
        .map_err(|error| BackendError::from_error(&error, Outcome::Unknown))
}
