//! The events and warnings of jobs.
//!
//! A client keeps each distinct warning, so none of them contains a time.
//!
//! None of these mistakes stops a job:
//!
//! - **The host's clock differs from the store's by two minutes or more**, so jobs run at the wrong time.
//!   That is not detected on etcd, nor on Redis before 6.2 or without `INFO`. A clock that steps after the
//!   client has connected is detected only on Kubernetes.
//! - **A host whose clock is two minutes or more ahead has run the job**, so that occurrence does not run
//!   again. That is detected only by another host's call while the recorded run is still two minutes in its
//!   future.
//! - **The hosts have different time zone data.** A run then counts for the nearest occurrence within three
//!   hours, and its retry gets the first host's `scheduled_at`. A difference that moves a run exactly onto
//!   another occurrence is not detected.
//! - **Two jobs share one key**, so the success of one skips the earlier occurrences of the other. That is
//!   not detected for periods, nor during the first days, when it looks like a rollout.

use std::time::Duration;

use super::decision::{Outcome, Timetable};
use super::record::{Record, now, to_time};
use crate::api::Core;
use crate::types::{EventKind, Key};

/// The difference between two clocks that causes a warning.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(120);

/// How a call ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallResult {
    Succeeded,
    Failed,
    NotStarted,
    Skipped(Outcome),
}

impl CallResult {
    fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::NotStarted | Self::Skipped(Outcome::Due) => "not_started",
            Self::Skipped(Outcome::AlreadyDone) => "already_done",
            Self::Skipped(Outcome::RunningElsewhere) => "running_elsewhere",
            Self::Skipped(Outcome::FirstSeen) => "first_seen",
            Self::Skipped(Outcome::TooLate) => "too_late",
        }
    }
}

/// The times that accompany an [`CallResult`], in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobTimes {
    /// Zero if there is none.
    pub(super) last_success: u64,
    pub(super) next_due: Option<u64>,
}

impl JobTimes {
    pub(super) fn of(timetable: &dyn Timetable, record: &Record) -> Self {
        Self { last_success: record.success, next_due: timetable.first_due(record) }
    }
}

pub(super) fn outcome(core: &Core, key: &Key, outcome: CallResult, times: JobTimes) {
    core.client().events.emit(|| {
        let kind = EventKind::JobCalled {
            key: key.clone(),
            outcome: outcome.name(),
            last_success: (times.last_success != 0).then(|| to_time(times.last_success)),
            next_due: times.next_due.map(to_time),
        };
        (None, kind)
    });
}

/// Reports `count` occurrences from `first` on, which will never run.
pub(super) fn skipped(core: &Core, key: &Key, first: u64, count: u32) {
    let events = &core.client().events;
    let first = to_time(first);
    let time = humantime::format_rfc3339_seconds(first);
    events.log_warning(
        format!("the job `{}` skips {count} occurrence(s) from {time}", key.redacted()).into(),
    );
    events.emit(|| (None, EventKind::OccurrencesSkipped { key: key.clone(), first, count }));
}

/// Warns if this host's clock disagrees with the store's, or with the one that wrote `record`.
pub(super) fn check_clocks(core: &Core, key: &Key, record: &Record) {
    let is_distant = |(offset, _): &(Duration, bool)| *offset >= MAX_CLOCK_OFFSET;
    if let Some((_, is_ahead)) = core.clock_offsets().find(is_distant) {
        let direction = if is_ahead { "ahead of" } else { "behind" };
        core.warn(format!(
            "this machine's clock is more than two minutes {direction} the store's, so jobs may run \
             at the wrong time; synchronize both clocks"
        ));
    }
    check_record_time(core, key, record);
}

pub(super) fn check_record_time(core: &Core, key: &Key, record: &Record) {
    if Duration::from_millis(record.newest().saturating_sub(now(core))) >= MAX_CLOCK_OFFSET {
        core.warn(format!(
            "the job `{}` has a run on record that is in the future by this machine's clock, so \
             an occurrence may have run early; synchronize the clocks, and use `lockkit forget` \
             if the record is far ahead",
            key.redacted()
        ));
    }
}

pub(super) fn zones_differ(core: &Core, key: &Key) {
    core.warn(format!(
        "another machine ran the job `{}` at a time that is not on its schedule here, because \
         their time zone data differs; the run counts for the nearest occurrence; update `tzdata` on \
         all of them",
        key.redacted()
    ));
}

pub(super) fn schedules_alternate(core: &Core, key: &Key) {
    core.warn(format!(
        "several schedules stay in use on the key `{}`, and a success on one skips the earlier \
         occurrences of the others; give each job its own key, and take a second lock inside jobs \
         that must not overlap",
        key.redacted()
    ));
}
