//! Connects to every host of a URL, and checks its configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::internal::Finding;
use lockkit_core::{Core, Result};
use tokio::sync::OnceCell;

use super::connector::Connector;
use crate::server::deployment::Report;
use crate::server::deployment::identity::separate_writers;
use crate::server::driver::connection::{Purpose, ServerProperties};

/// The delay before an optional survey. A short-lived process would abandon its handshakes, and
/// MySQL blocks a client host that keeps doing so.
const DELAY: Duration = Duration::from_secs(1);

/// Ensures that a client surveys its hosts once, rather than for each connection.
#[derive(Debug, Default)]
pub(super) struct FirstSurvey {
    started: AtomicBool,
    passed: OnceCell<()>,
}

impl FirstSurvey {
    /// Starts the survey in the background, or waits for it if the client requires failover safety.
    ///
    /// # Errors
    /// If the client requires failover safety, until a survey finds nothing.
    pub(super) async fn ensure(&self, connector: &Arc<Connector>, core: &Core) -> Result<()> {
        if core.requires_failover_safety() {
            // An unresponsive host must leave the caller time for its request.
            let survey = || async {
                let finding = run(connector, core.background_deadline().short_delay()).await;
                finding.map_or(Ok(()), |finding| core.report(&finding))
            };
            self.passed.get_or_try_init(survey).await?;
        } else if !self.started.swap(true, Ordering::Relaxed) {
            spawn(connector, core, DELAY);
        }
        Ok(())
    }
}

/// Runs a survey after `delay`, unless the client has been dropped, and warns about its finding.
pub(super) fn spawn(connector: &Arc<Connector>, core: &Core, delay: Duration) {
    let (connector, core) = (Arc::downgrade(connector), core.clone());
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        let Some(connector) = connector.upgrade() else { return };
        // The handshake and the check can each take `connect_timeout`.
        if let Some(finding) = run(&connector, connector.connect_timeout().saturating_mul(2)).await
        {
            // There is no connection to refuse.
            if core.report(&finding).is_err() {
                core.warn_about(&finding);
            }
        }
    });
}

/// Compares the hosts that accept writes and respond within `limit`.
async fn run(connector: &Arc<Connector>, limit: Duration) -> Option<Finding> {
    find_separate_writers(&visit(connector, Purpose::Locking, limit).await)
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
    let visits = connector.candidates().iter().map(|candidate| async move {
        let check = async {
            let mut conn = connector.open_host(candidate, purpose).await.ok()?;
            let report = connector.check(&mut *conn).await.ok()?;
            Some((conn.properties, report))
        };
        let checked = tokio::time::timeout(limit, Box::pin(check)).await.ok().flatten();
        Host { name: Arc::clone(&candidate.name), checked }
    });
    join_all(visits).await
}

pub(crate) fn find_separate_writers(hosts: &[Host]) -> Option<Finding> {
    separate_writers(hosts.iter().filter_map(|host| {
        let (properties, report) = host.checked.as_ref()?;
        properties.is_primary.then_some((&*host.name, &report.identity))
    }))
}
