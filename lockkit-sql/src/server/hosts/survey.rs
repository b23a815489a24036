//! Connects to every host of a URL, and checks its configuration.
//!
//! A client waits up to 500 ms for the hosts before its first grant. The comparison changes no row, so a
//! host that rejects only actual changes counts as a primary.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use lockkit_core::support::{Check, Finding};
use lockkit_core::{Core, Deadline, Result};
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use super::candidate::Candidate;
use super::connector::Connector;
use super::latest_check::REPEAT_INTERVAL;
use crate::server::deployment::Report;
use crate::server::deployment::identity::separate_writers;
use crate::server::driver::connection::{Purpose, ServerProperties};

/// How long after its start callers wait for a survey. It continues after that, because a late
/// response is evidence too, and MySQL blocks a client host that keeps abandoning its handshakes.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// A client's search for separate servers that accept writes.
#[derive(Debug, Default)]
pub(super) struct Survey {
    state: watch::Sender<State>,
    /// Set once the hosts have met the requirement of failover safety.
    passed: OnceCell<()>,
}

#[derive(Debug, Default)]
struct State {
    /// When the latest survey began.
    started: Option<Instant>,
    is_running: bool,
    refusal: Option<Finding>,
    /// The hosts that accepted writes when `refusal` was found.
    writers: Vec<Arc<str>>,
}

impl State {
    /// How much longer callers wait for the survey.
    fn wait(&self) -> Duration {
        match self.started {
            Some(started) if self.is_running => MAX_WAIT.saturating_sub(started.elapsed()),
            _ => Duration::ZERO,
        }
    }

    fn needs_first_survey(&self, connector: &Connector) -> bool {
        let core = &connector.core;
        // With failover safety, no connection opens before a survey.
        self.started.is_none()
            && connector.has_several_hosts()
            && !core.requires_failover_safety()
            && !core.is_acknowledged(Check::SeparateStores)
    }

    fn needs_repeat(&self, core: &Core) -> bool {
        self.started.is_some_and(|started| started.elapsed() >= REPEAT_INTERVAL)
            && core.check_refusals(self.refusal.as_slice()).is_err()
    }
}

impl Survey {
    /// Waits for a survey, unless an earlier one has found nothing.
    ///
    /// # Errors
    /// If it finds separate writers, which contradicts the requirement of failover safety.
    pub(super) async fn require_one_writer(&self, connector: &Arc<Connector>) -> Result<()> {
        let core = &connector.core;
        let survey = || async {
            // An unresponsive host must leave the caller time for its request.
            let limit = core.background_deadline().short_delay();
            let hosts = visit(connector, Purpose::Locking, limit).await;
            find_separate_writers(&hosts).map_or(Ok(()), |finding| core.report(&finding))
        };
        self.passed.get_or_try_init(survey).await?;
        Ok(())
    }

    /// Whether an attempt need not wait for a survey.
    pub(super) fn is_settled(&self, connector: &Connector) -> bool {
        let state = self.state.borrow();
        !state.needs_first_survey(connector) && state.wait().is_zero()
    }

    /// See [`Core::check_refusals`].
    pub(super) fn check_refusals(&self, core: &Core) -> Result<()> {
        core.check_refusals(self.state.borrow().refusal.as_slice())
    }

    /// Starts the first survey, or repeats one that has found a refusal, and waits for its result.
    /// An unresponsive host leaves the caller half of its time.
    pub(super) async fn refresh(&self, connector: &Arc<Connector>, deadline: Deadline) {
        self.start_if(connector, |state| {
            state.needs_first_survey(connector) || state.needs_repeat(&connector.core)
        });

        let mut state = self.state.subscribe();
        let wait = state.borrow().wait().min(deadline.remaining() / 2);
        let _ = tokio::time::timeout(wait, state.wait_for(|state| !state.is_running)).await;
    }

    /// Starts a survey, unless one is running.
    pub(super) fn restart(&self, connector: &Arc<Connector>) {
        self.start_if(connector, |_| true);
    }

    fn start_if(&self, connector: &Arc<Connector>, is_due: impl FnOnce(&State) -> bool) {
        let has_started = self.state.send_if_modified(|state| {
            if state.is_running || !is_due(state) {
                return false;
            }
            state.started = Some(Instant::now());
            state.is_running = true;
            true
        });
        if has_started {
            tokio::spawn(run(Arc::clone(connector)));
        }
    }
}

/// Compares the hosts as they respond, so that an unresponsive one delays neither the start nor the
/// end of a refusal that concerns the others.
async fn run(connector: Arc<Connector>) {
    let state = &connector.survey.state;
    let candidates = connector.candidates();
    // The handshake and the check can each take `connect_timeout`.
    let limit = connector.connect_timeout().saturating_mul(2);
    let mut visits = FuturesUnordered::new();
    for candidate in candidates {
        visits.push(visit_host(&connector, candidate, Purpose::Locking, limit));
    }

    let mut hosts = Vec::new();
    while let Some(host) = visits.next().await {
        hosts.push(host);
        hosts.sort_by_key(|host| candidates.iter().position(|each| each.name == host.name));
        if let Some(refusal) = find_separate_writers(&hosts) {
            // There is no connection to refuse.
            if connector.core.report(&refusal).is_err() {
                connector.core.warn_about(&refusal);
            }
            let writers = hosts.iter().filter(|host| host.checked.is_some());
            state.send_modify(|state| {
                state.writers = writers.map(|host| Arc::clone(&host.name)).collect();
                state.refusal = Some(refusal);
            });
            break;
        }
        state.send_modify(|state| {
            if state.writers.iter().all(|writer| hosts.iter().any(|host| host.name == *writer)) {
                state.refusal = None;
            }
        });
    }
    state.send_modify(|state| state.is_running = false);

    while visits.next().await.is_some() {}
}

/// A host of the URL.
pub(crate) struct Host {
    pub(crate) name: Arc<str>,
    /// `None` if it did not respond, or was rejected.
    pub(crate) checked: Option<(ServerProperties, Report)>,
}

/// Checks all hosts concurrently, unless there is only one. They are returned in the order of the
/// URL, which keeps the text of a warning stable.
pub(crate) async fn visit(
    connector: &Arc<Connector>,
    purpose: Purpose,
    limit: Duration,
) -> Vec<Host> {
    if !connector.has_several_hosts() {
        return Vec::new();
    }
    let candidates = connector.candidates().iter();
    join_all(candidates.map(|candidate| visit_host(connector, candidate, purpose, limit))).await
}

async fn visit_host(
    connector: &Arc<Connector>,
    candidate: &Candidate,
    purpose: Purpose,
    limit: Duration,
) -> Host {
    let check = async {
        let mut conn = connector.open_host(candidate, purpose).await.ok()?;
        let report = connector.check(&mut *conn).await.ok()?;
        Some((conn.properties, report))
    };
    let checked = tokio::time::timeout(limit, Box::pin(check)).await.ok().flatten();
    Host { name: Arc::clone(&candidate.name), checked }
}

pub(crate) fn find_separate_writers(hosts: &[Host]) -> Option<Finding> {
    separate_writers(hosts.iter().filter_map(|host| {
        let (properties, report) = host.checked.as_ref()?;
        properties.is_primary.then_some((&*host.name, &report.identity))
    }))
}
