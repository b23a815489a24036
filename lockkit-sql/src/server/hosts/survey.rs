//! Connects to every host of a URL, to find separate servers that accept writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::Finding;
use lockkit_core::{Core, Result};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::connector::Connector;
use crate::server::deployment::identity::separate_writers;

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
pub(crate) async fn run(connector: &Arc<Connector>, limit: Duration) -> Option<Finding> {
    if !connector.has_several_hosts() {
        return None;
    }
    let mut tasks = JoinSet::new();
    for (index, candidate) in connector.candidates().iter().cloned().enumerate() {
        let connector = Arc::clone(connector);
        tasks.spawn(async move {
            let mut conn = connector.open_host(&candidate).await.ok()?;
            let report = connector.check(&mut *conn).await.ok()?;
            Some((index, (candidate.name, report.identity)))
        });
    }
    let mut writers = Vec::new();
    let collect = async {
        while let Some(writer) = tasks.join_next().await {
            writers.extend(writer.ok().flatten());
        }
    };
    let _ = tokio::time::timeout(limit, collect).await;
    // The order of the URL keeps the text of the warning stable.
    writers.sort_by_key(|(index, _)| *index);
    separate_writers(&writers.into_iter().map(|(_, writer)| writer).collect::<Vec<_>>())
}
