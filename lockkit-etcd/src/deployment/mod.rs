//! Runs the [deployment checks](checks) for a client, and keeps their verdict on new claims.
//!
//! A ping waits for the first check. An acquire only starts it in the background.
//!
//! A check compares only the hosts that respond. It is repeated if a host's cluster ID changes, and
//! at most every 5 s while a host is missing or new claims are refused.

mod checks;
mod status;

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Finding, Mutex, Outcome};
use lockkit_core::{BootInstant, Core, Result};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::client::{Endpoint, Endpoints, majority};
use crate::error::BackendError;
use checks::Context;
pub(crate) use status::HostStatus;

/// The minimum time before a check is repeated because it missed a host or refused new claims.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a check waits for the remaining hosts once a majority has named the same cluster.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) struct Deployment {
    core: Core,
    endpoints: Arc<Endpoints>,
    readable_key: Vec<u8>,
    /// Held while a check runs.
    running: Arc<tokio::sync::Mutex<()>>,
    verdict: Mutex<Verdict>,
}

#[derive(Debug, Default)]
struct Verdict {
    /// When the last check ended.
    checked_at: Option<BootInstant>,
    /// How many hosts responded to it.
    responses: usize,
    /// How often a host had changed its cluster when it began.
    changes: u64,
    refusal: Option<BackendError>,
}

impl Deployment {
    pub(crate) fn new(core: Core, endpoints: Arc<Endpoints>, readable_key: Vec<u8>) -> Arc<Self> {
        let running = Default::default();
        let verdict = Default::default();
        Arc::new(Self { core, endpoints, readable_key, running, verdict })
    }

    /// Fails if the last check refused new claims. Starts another check if one is due.
    pub(crate) fn admit(self: &Arc<Self>) -> Result<()> {
        let verdict = self.verdict.lock();
        let is_due = self.is_due(&verdict);
        let refusal = verdict.refusal.clone();
        drop(verdict);
        if is_due && let Ok(running) = Arc::clone(&self.running).try_lock_owned() {
            let this = Arc::clone(self);
            // Calls are always polled in the context of the background runtime.
            tokio::spawn(async move {
                this.check().await;
                drop(running);
            });
        }
        refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    fn is_due(&self, verdict: &Verdict) -> bool {
        let is_final = verdict.responses == self.hosts() && verdict.refusal.is_none();
        verdict.changes != self.endpoints.identity.changes()
            || verdict
                .checked_at
                .is_none_or(|at| !is_final && BootInstant::now().since(at) >= RECHECK_INTERVAL)
    }

    /// Waits for a check, unless the last one reached a host and admitted new claims.
    pub(crate) async fn ensure_checked(self: &Arc<Self>) {
        let called_at = BootInstant::now();
        let is_needed = || {
            let verdict = self.verdict.lock();
            (verdict.responses == 0 || verdict.refusal.is_some())
                && verdict.checked_at.is_none_or(|at| at < called_at)
        };
        if is_needed() {
            let _running = self.running.lock().await;
            // Concurrent callers share one check.
            if is_needed() {
                self.check().await;
            }
        }
    }

    async fn check(self: &Arc<Self>) {
        let changes = self.endpoints.identity.changes();
        let statuses = self.read_statuses().await;
        let refusal = self.report(&statuses);
        let mut verdict = self.verdict.lock();
        // A minority of the hosts cannot show that the cause of a refusal is gone.
        let earlier =
            if statuses.len() <= self.hosts() / 2 { verdict.refusal.take() } else { None };
        *verdict = Verdict {
            checked_at: Some(BootInstant::now()),
            responses: statuses.len(),
            changes,
            refusal: refusal.or(earlier),
        };
    }

    /// Emits the warnings about `statuses`, and returns an error if they rule out new claims.
    fn report(&self, statuses: &[HostStatus]) -> Option<BackendError> {
        let mut refusal = checks::fatal(&self.context(statuses))
            .map(|fatal| BackendError::configuration(fatal.text()));
        for finding in statuses.iter().flat_map(|host| self.findings(host, statuses)) {
            if let Err(error) = self.core.report(&finding) {
                refusal.get_or_insert(BackendError::from_error(&error, Outcome::Rejected));
            }
        }
        refusal
    }

    /// Reads all hosts concurrently, and returns those that respond in time.
    async fn read_statuses(self: &Arc<Self>) -> Vec<HostStatus> {
        let mut requests = JoinSet::new();
        for endpoint in self.endpoints.all() {
            let this = Arc::clone(self);
            let endpoint = Arc::clone(endpoint);
            requests.spawn(async move { this.read_status(&endpoint).await });
        }
        let mut deadline = Instant::now() + self.core.op_timeout();
        let mut statuses = Vec::new();
        while let Ok(Some(joined)) = timeout_at(deadline, requests.join_next()).await {
            statuses.extend(joined.ok().and_then(Result::ok));
            if majority(statuses.iter().map(|host| host.cluster_id), self.hosts()).is_some() {
                deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
        }
        statuses
    }

    pub(crate) async fn read_status(&self, host: &Endpoint) -> Result<HostStatus, BackendError> {
        let status = status::read(host, &self.readable_key, self.core.op_timeout()).await?;
        // The checks report a host of another cluster.
        let _ = self.endpoints.identity.verify(host.name(), status.cluster_id);
        Ok(status)
    }

    /// Runs the checks on `host`, which is one of `statuses`.
    pub(crate) fn findings(&self, host: &HostStatus, statuses: &[HostStatus]) -> Vec<Finding> {
        checks::findings(host, &self.context(statuses))
    }

    fn context<'a>(&self, statuses: &'a [HostStatus]) -> Context<'a> {
        let ttl = self.core.settings().ttl;
        Context { statuses, hosts: self.hosts(), ttl, op_timeout: self.core.op_timeout() }
    }

    fn hosts(&self) -> usize {
        self.endpoints.all().len()
    }
}
