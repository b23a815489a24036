//! Follows the primary of a Sentinel deployment.
//!
//! After a failover, the old primary can accept writes for about ten seconds and then discards
//! them. Waiting for it to fail is therefore unsafe: an active client subscribes to failover events
//! and also polls the sentinels.
//!
//! An active client follows a failover within a second, and an idle one before its next request.
//! The `redis` crate's Sentinel client is not used, because it ignores epochs and later failovers.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use lockkit_core::Member;
use lockkit_core::support::Mutex;
use lockkit_core::url::Address;
use redis::ServerError;
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};

use super::primary_discovery::{self, PrimaryReport, PrimaryTracker, discovery_commands};
use super::{Redirect, members, sentinel_watcher};
use crate::client::connector::{Connector, Peer};
use crate::client::node::Node;
use crate::client::request::command;
use crate::client::task::{self, AbortOnDrop};
use crate::error::{BackendError, most_actionable};

/// After the first report, how long to wait for other sentinels, which may have a higher epoch.
const GRACE: Duration = Duration::from_millis(50);

/// How long a request waits for unresponsive sentinels before it uses the last known primary.
const MAX_DISCOVERY_WAIT: Duration = Duration::from_millis(250);

/// How long a client that holds no lock keeps watching for failovers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The connections to the sentinels, and the primary that they report.
pub(crate) struct Sentinels {
    sentinels: Vec<Arc<Node>>,
    master: Arc<str>,
    connector: Arc<Connector>,
    state: Mutex<State>,
    /// Notified when the primary changes.
    changed: watch::Sender<()>,
}

/// Receives the result of a discovery round in progress.
type Discovery = watch::Receiver<Option<Result<(), BackendError>>>;

struct State {
    tracker: PrimaryTracker,
    /// The reported primary, after its role was verified. Every change creates a new `Node`, so a
    /// response from a server's earlier term as primary is not attributed to its current term.
    primary: Option<Arc<Node>>,
    /// The reported primary, until its role is verified.
    candidate: Option<Arc<Node>>,
    /// Counts the failed requests and failover events that suggest a new primary.
    suspicions: u64,
    /// The value of `suspicions` when the last completed round started.
    resolved_suspicions: u64,
    discovery: Option<Discovery>,
    /// Whether to start another round after the current one.
    rerun: bool,
    last_used: Instant,
    round: AbortOnDrop,
    watcher: AbortOnDrop,
}

impl Sentinels {
    pub(crate) fn new(sentinels: &[Address], master: &str, connector: Arc<Connector>) -> Self {
        let node = |address: &Address| {
            Node::with_peer(address.clone(), Arc::clone(&connector), Peer::Sentinel)
        };
        let state = State {
            tracker: PrimaryTracker::default(),
            primary: None,
            candidate: None,
            suspicions: 0,
            resolved_suspicions: 0,
            discovery: None,
            rerun: false,
            last_used: Instant::now(),
            round: AbortOnDrop::default(),
            watcher: AbortOnDrop::default(),
        };
        Self {
            sentinels: sentinels.iter().map(node).collect(),
            master: master.into(),
            connector,
            state: Mutex::new(state),
            changed: watch::Sender::new(()),
        }
    }

    /// The primary, unless it must be rediscovered first.
    pub(super) fn cached(&self) -> Option<Arc<Node>> {
        let mut state = self.state.lock();
        state.last_used = Instant::now();
        let up_to_date =
            state.watcher.is_running() && state.suspicions == state.resolved_suspicions;
        if up_to_date { state.primary.clone() } else { None }
    }

    /// Queries the sentinels. Falls back to the last known primary if none responds.
    pub(super) async fn find(self: &Arc<Self>) -> Result<Arc<Node>, BackendError> {
        let mut outcome = self.discover().await;
        if self.is_suspect() {
            // The discovery round may have started before the latest failed request or failover
            // event.
            outcome = self.discover().await;
        }
        match (self.state.lock().primary.clone(), outcome) {
            (Some(primary), _) => Ok(primary),
            (None, Some(Err(error))) => Err(error),
            (None, _) => {
                Err(BackendError::not_sent("no primary is available: a failover is in progress"))
            }
        }
    }

    fn is_suspect(&self) -> bool {
        let state = self.state.lock();
        state.suspicions != state.resolved_suspicions
    }

    /// Waits for a discovery round, but only briefly if a primary is already known.
    async fn discover(self: &Arc<Self>) -> Option<Result<(), BackendError>> {
        let (mut discovery, limit) = {
            let mut state = self.state.lock();
            state.last_used = Instant::now();
            if !state.watcher.is_running() {
                state.watcher = AbortOnDrop::spawn(sentinel_watcher::watch(Arc::downgrade(self)));
            }
            let max_wait = MAX_DISCOVERY_WAIT.min(self.connector.timeout() / 4);
            let limit = if state.primary.is_some() { max_wait } else { Duration::MAX };
            (self.start_round(&mut state), limit)
        };
        let result = timeout(limit, discovery.wait_for(Option::is_some)).await.ok()?.ok()?;
        result.clone()
    }

    /// Starts a discovery round unless one is in progress.
    pub(super) fn refresh(self: &Arc<Self>) {
        self.start_round(&mut self.state.lock());
    }

    /// Starts a discovery round, or schedules one after the current round, whose reports may be
    /// outdated.
    pub(super) fn refresh_again(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.rerun |= state.discovery.is_some();
        self.start_round(&mut state);
    }

    pub(super) fn on_failover(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.suspicions += 1;
        if state.candidate.is_some() {
            // Abort the verification, because this failover may have replaced the candidate.
            state.discovery = None;
            state.round = AbortOnDrop::default();
        }
        drop(state);
        self.refresh_again();
    }

    /// Queries all sentinels concurrently, or joins the round in progress.
    fn start_round(self: &Arc<Self>, state: &mut State) -> Discovery {
        if let Some(discovery) = &state.discovery {
            return discovery.clone();
        }
        let (result, discovery) = watch::channel(None);
        state.discovery = Some(discovery.clone());
        let this = Arc::downgrade(self);
        let suspicions = state.suspicions;
        let limit = self.connector.timeout();
        let mut round = Round::start(&self.sentinels, &self.master, limit);
        state.round = AbortOnDrop::spawn(async move {
            let results = round.early_reports().await;
            let reports =
                results.iter().filter_map(|result| result.as_ref().ok().cloned()).collect();
            task::spawn(round.apply_late_reports(reports, Weak::clone(&this)));
            let outcome = Self::apply_reports(&this, results, limit).await;
            if let Some(this) = this.upgrade() {
                this.finish_round(suspicions);
            }
            result.send_replace(Some(outcome));
        });
        discovery
    }

    fn finish_round(self: &Arc<Self>, suspicions: u64) {
        let mut state = self.state.lock();
        state.resolved_suspicions = suspicions;
        state.discovery = None;
        if std::mem::take(&mut state.rerun) {
            self.start_round(&mut state);
        }
    }

    /// Selects, verifies and installs the reported primary. Holds no strong reference while
    /// waiting, so that the client can be dropped.
    async fn apply_reports(
        this: &Weak<Self>,
        results: Vec<Result<PrimaryReport, BackendError>>,
        limit: Duration,
    ) -> Result<(), BackendError> {
        let candidate = match this.upgrade() {
            Some(this) => this.select_candidate(results)?,
            None => None,
        };
        let Some(candidate) = candidate else { return Ok(()) };
        // `PING` forces a connection, and connecting verifies the role.
        candidate.query(vec![command(&[b"PING"])], limit).await?;
        if let Some(this) = this.upgrade() {
            this.install(candidate);
        }
        Ok(())
    }

    /// Processes the reports. Returns the node whose role must be verified, if any.
    fn select_candidate(
        &self,
        results: Vec<Result<PrimaryReport, BackendError>>,
    ) -> Result<Option<Arc<Node>>, BackendError> {
        let mut reports = Vec::new();
        let mut errors = Vec::new();
        for result in results {
            match result {
                Ok(report) => reports.push(report),
                Err(error) => errors.push(error),
            }
        }
        if reports.is_empty() {
            return Err(discovery_error(errors));
        }
        let mut state = self.state.lock();
        if !state.tracker.update(&reports, self.sentinels.len(), Instant::now()) {
            return Ok(state.candidate.clone());
        }
        state.candidate = state.tracker.address().map(|address| {
            Node::with_peer(address.clone(), Arc::clone(&self.connector), Peer::Primary)
        });
        let candidate = state.candidate.clone();
        // Stop using the old primary now, even if the new one turns out to be unreachable.
        let old = state.primary.take();
        drop(state);
        if let Some(old) = old {
            old.disconnect();
            self.changed.send_replace(());
            self.connector.core().verify_claims();
        }
        Ok(candidate)
    }

    fn install(&self, candidate: Arc<Node>) {
        let mut state = self.state.lock();
        if state.candidate.as_ref().is_some_and(|current| Arc::ptr_eq(current, &candidate)) {
            state.candidate = None;
            state.primary = Some(candidate);
        }
    }

    pub(super) fn mark_suspect(&self, node: &Arc<Node>) {
        let mut state = self.state.lock();
        if state.primary.as_ref().is_some_and(|primary| Arc::ptr_eq(primary, node)) {
            state.suspicions += 1;
        }
    }

    /// Whether `node` is no longer the primary.
    pub(super) fn has_replaced(&self, node: &Arc<Node>) -> bool {
        self.state.lock().primary.as_ref().is_none_or(|primary| !Arc::ptr_eq(primary, node))
    }

    /// Completes when `node` is no longer the primary.
    pub(super) async fn replaced(&self, node: &Arc<Node>) {
        let mut changed = self.changed.subscribe();
        while !self.has_replaced(node) {
            // Cannot fail, because `self` owns the sender.
            let _ = changed.changed().await;
        }
    }

    /// Rediscovers the primary if `rejection` shows that `node` has become a replica.
    pub(super) async fn handle_rejection(
        self: &Arc<Self>,
        node: &Arc<Node>,
        rejection: &ServerError,
    ) -> Option<Redirect> {
        if !super::is_replica_error(rejection) {
            return None;
        }
        // The role is verified on connect, so the existing connections must not be reused.
        node.disconnect();
        self.mark_suspect(node);
        let primary = self.find().await.ok()?;
        (!Arc::ptr_eq(&primary, node)).then_some(Redirect { node: primary, asking: false })
    }

    /// Closes the sentinel connections if the client is idle, and returns whether it is.
    pub(super) fn disconnect_if_idle(&self) -> bool {
        let is_unused = self.state.lock().last_used.elapsed() >= IDLE_TIMEOUT;
        let idle = is_unused && !self.connector.core().holds_claims();
        if idle {
            self.sentinels.iter().for_each(|sentinel| sentinel.disconnect());
        }
        idle
    }

    /// The sentinels' addresses, the connector and the primary's name.
    pub(super) fn subscription_settings(&self) -> (Vec<Address>, Arc<Connector>, Arc<str>) {
        let addresses = self.sentinels.iter().map(|sentinel| sentinel.address().clone()).collect();
        (addresses, Arc::clone(&self.connector), Arc::clone(&self.master))
    }

    /// The primary, its replicas and the other sentinels, as reported by the first sentinel that
    /// responds.
    pub(super) async fn members(&self) -> Result<Vec<Member>, BackendError> {
        let mut errors = Vec::new();
        for sentinel in &self.sentinels {
            let commands = members::sentinel_commands(&self.master);
            match sentinel.query(commands, self.connector.timeout()).await {
                Ok(replies) => return members::parse_sentinel(sentinel.address(), &replies),
                Err(error) => errors.push(error),
            }
        }
        Err(discovery_error(errors))
    }

    pub(super) fn disconnect(&self) {
        let mut state = self.state.lock();
        let nodes = [state.primary.clone(), state.candidate.clone()];
        let watcher = std::mem::take(&mut state.watcher);
        drop(state);
        drop(watcher);
        nodes.iter().flatten().for_each(|node| node.disconnect());
        self.sentinels.iter().for_each(|sentinel| sentinel.disconnect());
    }
}

fn discovery_error(errors: Vec<BackendError>) -> BackendError {
    most_actionable(errors)
        .unwrap_or_else(|| BackendError::not_sent("no sentinel responded in time"))
}

/// One concurrent query of all sentinels.
struct Round {
    pending: FuturesUnordered<BoxFuture<'static, Result<PrimaryReport, BackendError>>>,
    limit: Duration,
    deadline: tokio::time::Instant,
}

impl Round {
    fn start(sentinels: &[Arc<Node>], master: &Arc<str>, limit: Duration) -> Self {
        let query = |sentinel: &Arc<Node>| {
            let sentinel = Arc::clone(sentinel);
            let master = Arc::clone(master);
            let request = async move {
                let replies = sentinel.query(discovery_commands(&master), limit).await?;
                primary_discovery::parse(sentinel.address(), &master, &replies)
            };
            request.boxed()
        };
        let pending = sentinels.iter().map(query).collect();
        Self { pending, limit, deadline: tokio::time::Instant::now() + limit }
    }

    /// Collects results until [`GRACE`] after the first successful one.
    async fn early_reports(&mut self) -> Vec<Result<PrimaryReport, BackendError>> {
        let mut until = self.deadline;
        let mut results = Vec::with_capacity(self.pending.len());
        while let Ok(Some(result)) = timeout_at(until, self.pending.next()).await {
            if result.is_ok() {
                until = until.min(tokio::time::Instant::now() + GRACE);
            }
            results.push(result);
        }
        results
    }

    /// Processes the remaining reports.
    ///
    /// A higher epoch is applied immediately, because a slow sentinel may be the only one that
    /// knows of a failover. Lower epochs are applied together at the end, because accepting them
    /// requires a majority.
    async fn apply_late_reports(
        mut self,
        mut reports: Vec<PrimaryReport>,
        sentinels: Weak<Sentinels>,
    ) {
        let mut late = false;
        while let Ok(Some(result)) = timeout_at(self.deadline, self.pending.next()).await {
            let Ok(report) = result else { continue };
            late = true;
            let is_newest = reports.iter().all(|earlier| earlier.epoch < report.epoch);
            reports.push(report.clone());
            if is_newest {
                // If the new primary is unreachable, the next request reports the error.
                let _ = Sentinels::apply_reports(&sentinels, vec![Ok(report)], self.limit).await;
            }
        }
        if late
            && sentinels.upgrade().is_some_and(|s| s.state.lock().tracker.is_newer_than(&reports))
        {
            let all = reports.into_iter().map(Ok).collect();
            let _ = Sentinels::apply_reports(&sentinels, all, self.limit).await;
        }
    }
}
