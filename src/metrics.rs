//! Records lock events as metrics.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use ::metrics::{
    Label, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Event, EventKind, Key, LossReason, Subscriber};

const WAIT: &str = "lockkit_wait_seconds";
const FAILED: &str = "lockkit_acquire_failed_total";
const HOLD: &str = "lockkit_hold_seconds";
const EXPIRED: &str = "lockkit_expired_total";
const RENEWALS: &str = "lockkit_renewals_total";
const MISMATCH: &str = "lockkit_release_mismatch_total";
const UNAVAILABLE: &str = "lockkit_unavailable_seconds_total";
const HELD: &str = "lockkit_held";
const WAITING: &str = "lockkit_waiting";
const LOST: &str = "lockkit_lost_total";
const DROPPED: &str = "lockkit_events_dropped_total";
const QUEUED: &str = "lockkit_queued_requests";
const NOT_SENT: &str = "lockkit_requests_not_sent_total";
const JOB_CALLS: &str = "lockkit_job_calls_total";
const JOB_SUCCESS: &str = "lockkit_job_last_success_timestamp_seconds";
const JOB_DUE: &str = "lockkit_job_next_due_timestamp_seconds";
const JOB_SKIPPED: &str = "lockkit_job_skipped_occurrences_total";

/// A [`Subscriber`] that records a client's lock events with the `metrics` crate.
///
/// | Metric | Description |
/// | --- | --- |
/// | `lockkit_wait_seconds` (histogram) | Duration of acquires, successful or not |
/// | `lockkit_acquire_failed_total{reason}` | Failed acquires: `timeout` if the key was busy, `cancelled` if the caller cancelled, otherwise the error's [`reason`](crate::Error::reason) |
/// | `lockkit_hold_seconds` (histogram) | How long claims were held |
/// | `lockkit_expired_total` | Claims that expired instead of being released |
/// | `lockkit_renewals_total{outcome}` | Renewals: `ok` or `failed` |
/// | `lockkit_release_mismatch_total` | Releases whose claim no longer existed in the store |
/// | `lockkit_unavailable_seconds_total` | How long the store was observed to be unavailable |
/// | `lockkit_held`, `lockkit_waiting` (gauges) | Current number of held claims and of waiting acquires |
/// | `lockkit_lost_total{reason}` | Lost claims, by [`LossReason::reason`] |
/// | `lockkit_queued_requests` (gauge) | Requests that wait in the client, because the store or the client's connections cannot keep up |
/// | `lockkit_requests_not_sent_total` | Requests that left that queue without being sent |
/// | `lockkit_events_dropped_total` | Events missing from the counters and histograms because the recorder was too slow; see [`Subscriber`] |
/// | `lockkit_job_calls_total{key,outcome}` | Calls of jobs, by [outcome](EventKind::JobCalled) |
/// | `lockkit_job_last_success_timestamp_seconds{key}` (gauge) | The job's last success on any instance, as of this client's latest call |
/// | `lockkit_job_next_due_timestamp_seconds{key}` (gauge) | Its oldest occurrence or period without a success, as of that call |
/// | `lockkit_job_skipped_occurrences_total{key}` | Occurrences that will never run |
///
/// Every metric has a `backend` label. Install the recorder first: earlier events are not counted.
///
/// ```
/// use lockkit::{LockExt, Metrics, connect};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lockkit::Result<()> {
/// let lock = connect("memory:").await?;
/// lock.subscribe(Metrics::new());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
pub struct Metrics {
    by_key: bool,
    /// Whether the failure counters have been registered.
    initialized: AtomicBool,
    unavailable: AtomicBool,
    downtime: Mutex<Downtime>,
    /// The figures of the last [`EventKind::Backlog`]. Only their changes are recorded, because several
    /// clients can share a time series.
    backlog: Mutex<(usize, u64)>,
}

/// Accumulated store downtime. Keeps the fractions of a second that an integer counter cannot.
#[derive(Debug, Default)]
struct Downtime {
    /// Start of the current outage, if any.
    since: Option<BootInstant>,
    past_outages: Duration,
    reported_secs: u64,
}

impl Metrics {
    /// Creates the subscriber and registers the metric descriptions with the recorder.
    pub fn new() -> Self {
        describe();
        Self::default()
    }

    /// Adds a `key` label. Use it only with a small, fixed set of keys: each key creates time
    /// series that stay in memory, both in this process and in the collector.
    #[must_use]
    pub fn by_key(mut self) -> Self {
        self.by_key = true;
        self
    }

    fn labels(&self, event: &Event) -> Vec<Label> {
        let mut labels = vec![Label::from_static_parts("backend", event.backend)];
        if self.by_key
            && let Some(claim) = &event.claim
        {
            labels.push(Label::new("key", claim.key.as_str().to_owned()));
        }
        labels
    }

    /// Registers the failure counters with a value of zero. Prometheus computes no increase for the
    /// first sample of a series, so alerts would otherwise miss the first failure.
    fn init_failure_counters(&self, labels: &[Label]) {
        if self.initialized.swap(true, Ordering::Relaxed) && !self.by_key {
            return;
        }
        for name in [EXPIRED, MISMATCH] {
            counter!(name, labels.to_vec()).increment(0);
        }
        // These counters have only the `backend` label.
        for name in [UNAVAILABLE, NOT_SENT] {
            counter!(name, labels[..1].to_vec()).increment(0);
        }
        for reason in LossReason::REASONS {
            let mut labels = labels.to_vec();
            labels.push(Label::from_static_parts("reason", reason));
            counter!(LOST, labels).increment(0);
        }
    }

    fn record_backlog(&self, labels: Vec<Label>, queued: usize, not_sent: u64) {
        let (old_queued, old_not_sent) =
            std::mem::replace(&mut *self.backlog.lock(), (queued, not_sent));
        let as_f64 = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
        gauge!(QUEUED, labels.clone()).increment(as_f64(queued) - as_f64(old_queued));
        counter!(NOT_SENT, labels).increment(not_sent.saturating_sub(old_not_sent));
    }

    /// Advances the downtime counter on each failed request during an outage, and on recovery.
    fn record_downtime(&self, event: &Event) {
        let unavailable = self.unavailable.load(Ordering::Acquire);
        // An idle client cannot observe the store, so the counter advances only on these events.
        let relevant = match event.kind {
            EventKind::Unavailable => true,
            EventKind::RenewalFailed { .. }
            | EventKind::ReleaseFailed { .. }
            | EventKind::Available { .. } => unavailable,
            EventKind::AcquireFailed { reason, .. } => unavailable && reason == "unavailable",
            _ => false,
        };
        if !relevant {
            return;
        }
        let mut downtime = self.downtime.lock();
        let now = event.at;
        if matches!(event.kind, EventKind::Unavailable) {
            downtime.since = Some(now);
        }
        let Some(since) = downtime.since else { return };
        let mut total = downtime.past_outages + now.since(since);
        if let EventKind::Available { after } = event.kind {
            total = downtime.past_outages + after;
            downtime.past_outages = total;
            downtime.since = None;
        }
        self.unavailable.store(downtime.since.is_some(), Ordering::Release);
        let unreported = total.as_secs().saturating_sub(downtime.reported_secs);
        downtime.reported_secs += unreported;
        counter!(UNAVAILABLE, "backend" => event.backend).increment(unreported);
    }
}

fn describe() {
    describe_histogram!(
        WAIT,
        Unit::Seconds,
        "Duration of acquires, successful or not, excluding re-entries."
    );
    describe_counter!(FAILED, "Acquires that failed.");
    describe_histogram!(HOLD, Unit::Seconds, "How long claims were held.");
    describe_counter!(EXPIRED, "Claims that expired instead of being released.");
    describe_counter!(RENEWALS, "Renewals of claims.");
    describe_counter!(MISMATCH, "Releases whose claim no longer existed in the store.");
    describe_counter!(UNAVAILABLE, Unit::Seconds, "How long the store was unavailable.");
    describe_gauge!(HELD, "Claims currently held.");
    describe_gauge!(WAITING, "Acquires currently waiting.");
    describe_counter!(LOST, "Claims that were lost while they were held.");
    describe_gauge!(QUEUED, "Requests that wait in the client.");
    describe_counter!(NOT_SENT, "Requests that waited in the client and were not sent.");
    describe_counter!(DROPPED, "Events dropped because the recorder was too slow.");
    describe_counter!(JOB_CALLS, "Calls of jobs.");
    describe_gauge!(JOB_SUCCESS, Unit::Seconds, "When a job last succeeded.");
    describe_gauge!(JOB_DUE, Unit::Seconds, "When a job is, or has been, due.");
    describe_counter!(JOB_SKIPPED, "Occurrences of a schedule that will never run.");
}

/// Jobs always have a `key` label, because their times cannot be aggregated.
fn job_labels(event: &Event, key: &Key) -> Vec<Label> {
    let backend = Label::from_static_parts("backend", event.backend);
    vec![backend, Label::new("key", key.as_str().to_owned())]
}

fn record_job_call(labels: &[Label], outcome: &'static str, times: [Option<SystemTime>; 2]) {
    // These start at zero for the same reason as the other failure counters.
    counter!(JOB_SKIPPED, labels.to_vec()).increment(0);
    for (outcome, count) in [("failed", 0), (outcome, 1)] {
        let mut labels = labels.to_vec();
        labels.push(Label::from_static_parts("outcome", outcome));
        counter!(JOB_CALLS, labels).increment(count);
    }
    for (name, time) in [JOB_SUCCESS, JOB_DUE].into_iter().zip(times) {
        if let Some(Ok(time)) = time.map(|time| time.duration_since(SystemTime::UNIX_EPOCH)) {
            gauge!(name, labels.to_vec()).set(time);
        }
    }
}

impl Subscriber for Metrics {
    fn on_event(&self, event: &Event) {
        self.record_downtime(event);
        let labels = self.labels(event);
        let increment = |name: &'static str, key: &'static str, value: &'static str| {
            let mut labels = labels.clone();
            labels.push(Label::from_static_parts(key, value));
            counter!(name, labels).increment(1);
        };
        let record_wait = |after_waiting: bool, waited: Duration| {
            histogram!(WAIT, labels.clone()).record(waited);
            if after_waiting {
                gauge!(WAITING, labels.clone()).decrement(1.0);
            }
        };
        let record_hold = |held: Duration| {
            histogram!(HOLD, labels.clone()).record(held);
            gauge!(HELD, labels.clone()).decrement(1.0);
        };
        match &event.kind {
            EventKind::Waiting => gauge!(WAITING, labels).increment(1.0),
            EventKind::Acquired { after_waiting, waited: time, .. } => {
                record_wait(*after_waiting, *time);
                self.init_failure_counters(&labels);
                gauge!(HELD, labels).increment(1.0);
            }
            EventKind::Reentered { waiter: Some(_) } => gauge!(WAITING, labels).decrement(1.0),
            EventKind::AcquireFailed { after_waiting, waited: time, reason } => {
                record_wait(*after_waiting, *time);
                increment(FAILED, "reason", reason);
            }
            EventKind::AcquireCancelled { after_waiting, waited: time } => {
                record_wait(*after_waiting, *time);
                increment(FAILED, "reason", "cancelled");
            }
            EventKind::Renewed => increment(RENEWALS, "outcome", "ok"),
            EventKind::RenewalFailed { .. } => increment(RENEWALS, "outcome", "failed"),
            EventKind::Released { held } => record_hold(*held),
            EventKind::ReleaseMismatch { held } => {
                record_hold(*held);
                counter!(MISMATCH, labels).increment(1);
            }
            EventKind::ReleaseGivenUp { held } => {
                record_hold(*held);
                counter!(EXPIRED, labels).increment(1);
            }
            EventKind::Lost { reason, held } => {
                record_hold(*held);
                increment(LOST, "reason", reason.reason());
                if let LossReason::Expired { .. } = reason {
                    counter!(EXPIRED, labels).increment(1);
                }
            }
            EventKind::JobCalled { key, outcome, last_success, next_due, .. } => {
                record_job_call(&job_labels(event, key), outcome, [*last_success, *next_due]);
            }
            EventKind::OccurrencesSkipped { key, count, .. } => {
                counter!(JOB_SKIPPED, job_labels(event, key)).increment((*count).into());
            }
            EventKind::Backlog { queued, not_sent, .. } => {
                self.record_backlog(labels, *queued, *not_sent);
            }
            EventKind::EventsDropped { count } => counter!(DROPPED, labels).increment(*count),
            _ => {}
        }
    }
}
