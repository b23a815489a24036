//! The refusals that the latest check of the client's server has found.

use std::time::Duration;

use lockkit_core::support::Finding;
use lockkit_core::{Core, Result};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::server::deployment::Report;

/// The minimum interval at which attempts repeat a check that has found a refusal.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct LatestCheck(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    /// When a check last ended, or an attempt began to repeat it.
    time: Option<Instant>,
    refusals: Vec<Finding>,
    may_split_table: bool,
}

impl LatestCheck {
    pub(crate) fn record(&self, report: &Report) {
        let refusals = report.findings.iter().filter(|finding| finding.refuses).cloned().collect();
        let may_split_table = report.may_split_table;
        self.0.send_replace(State { time: Some(Instant::now()), refusals, may_split_table });
    }

    /// Records a check that did not complete. That is no evidence, so it neither starts nor ends a
    /// refusal.
    pub(super) fn record_failure(&self) {
        self.0.send_modify(|state| state.time = Some(Instant::now()));
    }

    /// Whether any check has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.borrow().time.is_some()
    }

    /// Waits until any check has ended.
    pub(crate) async fn ended(&self) {
        // This cannot fail, because `self` has the sender.
        let _ = self.0.subscribe().wait_for(|state| state.time.is_some()).await;
    }

    /// Whether the caller should repeat the check now. Returns `true` at most once per
    /// [`REPEAT_INTERVAL`].
    pub(crate) fn begin_repeat(&self) -> bool {
        self.0.send_if_modified(|state| {
            let is_due = state.time.is_none_or(|time| time.elapsed() >= REPEAT_INTERVAL);
            if is_due {
                state.time = Some(Instant::now());
            }
            is_due
        })
    }

    /// See [`Report::may_split_table`].
    pub(crate) fn may_split_table(&self) -> bool {
        self.0.borrow().may_split_table
    }

    /// See [`Core::check_refusals`].
    pub(crate) fn check_refusals(&self, core: &Core) -> Result<()> {
        core.check_refusals(&self.0.borrow().refusals)
    }
}
