//! Records lock events as metrics.

mod recorder;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use lockkit_core::support::{Mutex, redact};
use lockkit_core::{BootInstant, Event, EventKind, Key, LossReason, Subscriber};

use self::recorder::{Kind, Label, adjust_gauge, count, describe, observe, set_gauge};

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
/// Enable the feature for the version that your exporter uses: `metrics` for metrics 0.25, or
/// `metrics-0-24` for metrics 0.24. A recorder of one version receives nothing from the other.
///
/// | Metric | Description |
/// | --- | --- |
/// | `lockkit_wait_seconds` (histogram) | Duration of acquires, successful or not |
/// | `lockkit_acquire_failed_total{reason}` | Failed calls: `timeout` if the key was busy, `cancelled` if the claim [was cancelled](crate::EventKind::AcquireCancelled), otherwise the error's [`reason`](crate::Error::reason) |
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
/// Every metric has a `backend` label. The metrics of a named lock, or of a client with a
/// [name](lockkit_core::Core::set_name), also have the label `lock`. Install the recorder first: earlier
/// events are not counted.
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
        describe_all();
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
        let mut labels = client_labels(event);
        if self.by_key
            && let Some(claim) = &event.claim
        {
            labels.push(key_label(&claim.key));
        }
        labels
    }

    /// Registers the failure counters with a value of zero. Prometheus computes no increase for the
    /// first sample of a series, so alerts would otherwise miss the first failure.
    fn init_failure_counters(&self, event: &Event, labels: &[Label]) {
        if self.initialized.swap(true, Ordering::Relaxed) && !self.by_key {
            return;
        }
        for name in [EXPIRED, MISMATCH] {
            count(name, labels, 0);
        }
        for name in [UNAVAILABLE, NOT_SENT] {
            count(name, &client_labels(event), 0);
        }
        for reason in LossReason::REASONS {
            let mut labels = labels.to_vec();
            labels.push(("reason", reason.into()));
            count(LOST, &labels, 0);
        }
    }

    fn record_backlog(&self, labels: &[Label], queued: usize, not_sent: u64) {
        let (old_queued, old_not_sent) =
            std::mem::replace(&mut *self.backlog.lock(), (queued, not_sent));
        let as_f64 = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
        adjust_gauge(QUEUED, labels, as_f64(queued) - as_f64(old_queued));
        count(NOT_SENT, labels, not_sent.saturating_sub(old_not_sent));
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
        count(UNAVAILABLE, &client_labels(event), unreported);
    }
}

fn describe_all() {
    describe(
        Kind::Histogram,
        WAIT,
        "Duration of acquires, successful or not, excluding re-entries.",
    );
    describe(Kind::Counter, FAILED, "Acquires that failed.");
    describe(Kind::Histogram, HOLD, "How long claims were held.");
    describe(Kind::Counter, EXPIRED, "Claims that expired instead of being released.");
    describe(Kind::Counter, RENEWALS, "Renewals of claims.");
    describe(Kind::Counter, MISMATCH, "Releases whose claim no longer existed in the store.");
    describe(Kind::Counter, UNAVAILABLE, "How long the store was unavailable.");
    describe(Kind::Gauge, HELD, "Claims currently held.");
    describe(Kind::Gauge, WAITING, "Acquires currently waiting.");
    describe(Kind::Counter, LOST, "Claims that were lost while they were held.");
    describe(Kind::Gauge, QUEUED, "Requests that wait in the client.");
    describe(Kind::Counter, NOT_SENT, "Requests that waited in the client and were not sent.");
    describe(Kind::Counter, DROPPED, "Events dropped because the recorder was too slow.");
    describe(Kind::Counter, JOB_CALLS, "Calls of jobs.");
    describe(Kind::Gauge, JOB_SUCCESS, "When a job last succeeded.");
    describe(Kind::Gauge, JOB_DUE, "When a job is, or has been, due.");
    describe(Kind::Counter, JOB_SKIPPED, "Occurrences of a schedule that will never run.");
}

fn client_labels(event: &Event) -> Vec<Label> {
    let mut labels = vec![("backend", event.backend.into())];
    labels.extend(event.name.as_ref().map(|name| ("lock", name.to_string().into())));
    labels
}

fn key_label(key: &Key) -> Label {
    ("key", redact(key.as_str()).into_owned().into())
}

/// Jobs always have a `key` label, because their times cannot be aggregated.
fn job_labels(event: &Event, key: &Key) -> Vec<Label> {
    let mut labels = client_labels(event);
    labels.push(key_label(key));
    labels
}

fn record_job_call(labels: &[Label], outcome: &'static str, times: [Option<SystemTime>; 2]) {
    // These start at zero for the same reason as the other failure counters.
    count(JOB_SKIPPED, labels, 0);
    for (outcome, calls) in [("failed", 0), (outcome, 1)] {
        let mut labels = labels.to_vec();
        labels.push(("outcome", outcome.into()));
        count(JOB_CALLS, &labels, calls);
    }
    for (name, time) in [JOB_SUCCESS, JOB_DUE].into_iter().zip(times) {
        if let Some(Ok(time)) = time.map(|time| time.duration_since(SystemTime::UNIX_EPOCH)) {
            set_gauge(name, labels, time.as_secs_f64());
        }
    }
}

impl Subscriber for Metrics {
    fn on_event(&self, event: &Event) {
        self.record_downtime(event);
        let labels = self.labels(event);
        let increment = |name: &'static str, key: &'static str, value: &'static str| {
            let mut labels = labels.clone();
            labels.push((key, value.into()));
            count(name, &labels, 1);
        };
        let record_wait = |after_waiting: bool, waited: Duration| {
            observe(WAIT, &labels, waited.as_secs_f64());
            if after_waiting {
                adjust_gauge(WAITING, &labels, -1.0);
            }
        };
        let record_hold = |held: Duration| {
            observe(HOLD, &labels, held.as_secs_f64());
            adjust_gauge(HELD, &labels, -1.0);
        };
        let is_abandoned = event.claim.as_ref().is_some_and(|claim| claim.is_abandoned);
        match &event.kind {
            _ if is_abandoned => adjust_gauge(WAITING, &labels, -1.0),
            EventKind::Waiting => adjust_gauge(WAITING, &labels, 1.0),
            EventKind::Acquired { after_waiting, waited: time, .. } => {
                record_wait(*after_waiting, *time);
                self.init_failure_counters(event, &labels);
                adjust_gauge(HELD, &labels, 1.0);
            }
            EventKind::Reentered { waiter: Some(_) } => adjust_gauge(WAITING, &labels, -1.0),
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
                count(MISMATCH, &labels, 1);
            }
            EventKind::ReleaseGivenUp { held } => {
                record_hold(*held);
                count(EXPIRED, &labels, 1);
            }
            EventKind::Lost { reason, held } => {
                record_hold(*held);
                increment(LOST, "reason", reason.reason());
                if let LossReason::Expired { .. } = reason {
                    count(EXPIRED, &labels, 1);
                }
            }
            EventKind::JobCalled { key, outcome, last_success, next_due, .. } => {
                record_job_call(&job_labels(event, key), outcome, [*last_success, *next_due]);
            }
            EventKind::OccurrencesSkipped { key, count: skipped, .. } => {
                count(JOB_SKIPPED, &job_labels(event, key), (*skipped).into());
            }
            EventKind::Backlog { queued, not_sent, .. } => {
                self.record_backlog(&labels, *queued, *not_sent);
            }
            EventKind::EventsDropped { count: dropped } => count(DROPPED, &labels, *dropped),
            _ => {}
        }
    }
}
