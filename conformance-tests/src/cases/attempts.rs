//! A job's last attempt is on record, so callers and operators learn only what is true.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockkit_core::{
    Admin, AdminOps, Claim, Contender, Core, Deadline, DistributedLock, Error, EventKind, Guard,
    JobOutcome, JobState, JobStatus, Key, LockExt, Memory, Result, Schedule, ScheduleOutcome,
};
use tokio::sync::oneshot;

use super::job::{PERIOD, assert_first_seen, daily, job_request, unix_millis};
use super::watermarks;
use crate::cases::case::case_group;
use crate::fixture::check::expect_error;
use crate::fixture::child::Instruction;
use crate::fixture::context::{Client, Test, WAIT_LIMIT};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "attempts";
    list_shows_how_each_job_has_ended [Watermarks] safety;
    another_holder_is_not_a_run [Watermarks] safety;
    retry_takes_over_a_crashed_run [Watermarks Processes];
    retry_leaves_a_live_run_alone [Watermarks];
    work_does_not_start_without_its_record [Watermarks] engine;
    skipped_occurrences_are_reported_once [Watermarks];
    record_from_another_clock_or_zone_causes_a_warning [Watermarks];
}

const MINUTE: u64 = 60_000;
const DAY: Duration = Duration::from_hours(24);

async fn succeed(_: Arc<Guard>) -> Result<()> {
    Ok(())
}

async fn fail(_: Arc<Guard>) -> Result<()> {
    Err(Error::permission("deliberate failure"))
}

fn current_minute() -> u64 {
    unix_millis(SystemTime::now()) / MINUTE
}

fn time_of(minute: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(minute * MINUTE)
}

async fn status(client: &Client, key: &str) -> JobStatus {
    let mut jobs = client.jobs(key).await.expect("jobs() failed");
    assert_eq_unless_starved!(jobs.len(), 1, "the prefix `{key}` selects one job: {jobs:?}");
    jobs.remove(0)
}

async fn lower(client: &Client, name: &str, by: u64) {
    let value = watermarks::read(client, name).await;
    let key = Key::new(name).expect("invalid name");
    client.administer().remove_watermark(&key).await.expect("remove_watermark() failed");
    watermarks::raise(client, name, value - by).await;
}

/// Starts a run, and drops it. Like a crash, that records no end.
async fn abandon(t: &Test, client: &Client, key: &str) {
    let (sender, started) = oneshot::channel();
    let hang = |_guard| async {
        let _ = sender.send(());
        std::future::pending::<Result<()>>().await
    };
    tokio::select! {
        ended = client.once_per(t.request(key), PERIOD, hang) => panic!("the run ended: {ended:?}"),
        _ = started => {}
    }
}

async fn list_shows_how_each_job_has_ended(t: Test) {
    let client = t.client().await;
    let observer = t.client().await;
    let key = t.key("period");
    let before = SystemTime::now() - Duration::from_millis(1);
    expect_error(client.once_per(t.request(&key), PERIOD, fail).await, "a failing job");
    let failed = status(&observer, &key).await;
    assert_eq_unless_starved!(
        (failed.state, failed.period),
        (JobState::Failed, Some(PERIOD)),
        "{failed:?}"
    );
    assert!(failed.started_at > Some(before) && failed.duration.is_some(), "{failed:?}");
    assert_eq_unless_starved!((failed.last_success, failed.next_due), (None, failed.started_at));

    abandon(&t, &client, &key).await;
    let plain = client.acquire(t.request(&key)).await.expect("the run kept its key");
    if client.core().capabilities().inspection {
        assert_eq_unless_starved!(
            status(&observer, &key).await.state,
            JobState::Crashed,
            "with another holder"
        );
    }
    plain.release().await.expect("release() failed");
    assert_eq_unless_starved!(status(&observer, &key).await.state, JobState::Crashed);

    let list = |_guard| async { Ok::<_, Error>(status(&observer, &key).await) };
    let ran = client.once_per(t.request(&key).label("web-2"), PERIOD, list).await;
    let Ok(JobOutcome::Ran(running)) = ran else { panic!("the job did not run: {ran:?}") };
    let label = client.core().capabilities().inspection.then_some("web-2");
    assert_eq_unless_starved!(
        (running.state, running.label.as_deref()),
        (JobState::Running, label)
    );
    let done = status(&observer, &key).await;
    assert_eq_unless_starved!(
        (done.state, done.started_at),
        (JobState::Succeeded, running.started_at)
    );
    assert!(done.last_success >= failed.started_at, "{done:?}");
    let next = failed.next_due.map(|due| due + PERIOD);
    assert_eq_unless_starved!(
        running.next_due,
        failed.next_due,
        "a retry hides that the job is due"
    );
    assert_eq!(done.next_due, next);

    // The schedule of the latest call counts.
    let key = t.key("schedule");
    let minute = current_minute();
    for ago in [120, 60, 120] {
        assert_first_seen(&t, &client, &key, &daily(minute - ago)).await;
        let new = status(&observer, &key).await;
        assert_eq_unless_starved!(
            (new.state, new.next_due),
            (JobState::New, Some(time_of(minute - ago) + DAY))
        );
        assert_unless_starved!(new.schedule.is_some_and(|text| text.ends_with(" * * * UTC")));
    }

    // The job without a schedule is listed between two that have different ones.
    assert_first_seen(&t, &client, &t.key("first"), &daily(minute - 180)).await;
    let jobs = observer.jobs("").await.expect("jobs() failed");
    assert_eq!(jobs.len(), 3);
    let summary = |job: JobStatus| (job.key, job.state, job.schedule, job.period, job.next_due);
    for listed in jobs {
        let alone = status(&observer, listed.key.as_str()).await;
        assert_eq_unless_starved!(
            summary(listed),
            summary(alone),
            "a job's status depends on its position"
        );
    }
}

async fn another_holder_is_not_a_run(t: Test) {
    let client = t.client().await;
    let other = t.client().await;
    let schedule = daily(current_minute());
    let capabilities = client.core().capabilities();
    let check_period = async |key: &str, is_shared: bool| {
        let request = if is_shared { t.request(key).shared() } else { t.request(key) };
        let plain = other.acquire(request).await.expect("acquire() failed");
        let call = client.once_per(job_request(&t, key), PERIOD, succeed).await;
        assert_unless_starved!(
            call.as_ref().is_err_and(Error::is_busy),
            "`{key}` is merely busy: {call:?}"
        );
        plain.release().await.expect("release() failed");
    };
    let after_failure = async {
        let key = t.key("failed");
        expect_error(client.once_per(t.request(&key), PERIOD, fail).await, "a failing job");
        check_period(&key, false).await;
    };
    let after_crash = async {
        if capabilities.inspection {
            let key = t.key("crashed");
            abandon(&t, &client, &key).await;
            check_period(&key, false).await;
        }
    };
    let shared = async {
        if capabilities.shared {
            check_period(&t.key("shared"), true).await;
        }
    };
    let on_schedule = async {
        let key = t.key("schedule");
        let call = || client.on_schedule(job_request(&t, &key), &schedule, |guard, _| fail(guard));
        assert_unless_starved!(
            matches!(call().await, Err(Error::Permission(_))),
            "expected the job's error"
        );
        let plain = other.acquire(t.request(&key)).await.expect("acquire() failed");
        let call = call().await;
        assert_unless_starved!(
            call.as_ref().is_err_and(Error::is_busy),
            "`{key}` is merely busy: {call:?}"
        );
        plain.release().await.expect("release() failed");
    };
    let before_any_attempt = async { check_period(&t.key("new"), false).await };
    tokio::join!(before_any_attempt, after_failure, after_crash, shared, on_schedule);
}

async fn retry_takes_over_a_crashed_run(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    let request = t.child_request(&key);
    child.send(Instruction::Job { id: "job".into(), period: PERIOD, hangs: true, request }).await;
    child.wait_for("job", "running", WAIT_LIMIT).await;
    child.kill().await;
    let retry = client.once_per(job_request(&t, &key).await_sign_of_life(), PERIOD, succeed).await;
    assert_eq!(retry.expect("once_per() failed"), JobOutcome::Ran(()), "the run has crashed");
}

async fn retry_leaves_a_live_run_alone(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let other = t.client().await;
    let request = || job_request(&t, &key).ttl(Duration::from_secs(6));
    let retry = |_guard| other.once_per(request().await_sign_of_life(), PERIOD, succeed);
    let outcome = client.once_per(request(), PERIOD, retry).await.expect("once_per() failed");
    assert_eq!(outcome, JobOutcome::Ran(JobOutcome::RunningElsewhere));
}

/// A store with room for only some new watermarks.
#[derive(Debug, Clone)]
struct Quota {
    inner: Client,
    limit: usize,
}

impl DistributedLock for Quota {
    fn core(&self) -> &Core {
        self.inner.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.inner.contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        // Like an in-memory client, this one sends no requests of its own.
        Some(Arc::new(self.clone()).into_admin(Memory::new().core()))
    }
}

impl AdminOps for Quota {
    async fn ping(&self, _: Deadline) -> Result<()> {
        self.inner.ping().await
    }

    async fn watermark(&self, name: &Key, _: Deadline) -> Result<u64> {
        self.inner.administer().watermark(name).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, _: Deadline) -> Result<()> {
        let names = self.inner.administer().list_watermarks("").await?;
        if names.len() >= self.limit && !names.contains(name) {
            return Err(Error::configuration("deliberately over the quota"));
        }
        // Some stores do not list a watermark whose value is zero.
        self.inner.administer().raise_watermark(name, value.max(1)).await
    }
}

async fn work_does_not_start_without_its_record(t: Test) {
    let key = t.key("a");
    let inner = t.client().await;
    for limit in 0..10 {
        let client = Quota { inner: Client::clone(&inner), limit };
        let (sender, mut started) = oneshot::channel();
        let work =
            |_guard| async { sender.send(()).map_err(|()| Error::unavailable("no receiver")) };
        let result = client.once_per(t.request(&key), PERIOD, work).await;
        assert_eq!(started.try_recv().is_ok(), result.is_ok(), "room for {limit}: {result:?}");
        if result.is_ok() {
            return assert_eq!(status(&inner, &key).await.state, JobState::Succeeded);
        }
        inner.forget_job(&Key::new(&key).expect("invalid key")).await.expect("forget_job() failed");
    }
    panic!("the job needs more than nine watermarks");
}

/// Calls the job twice, and returns the occurrences that the calls have reported as skipped.
async fn skipped(t: &Test, key: &str, schedule: &Schedule) -> Vec<(SystemTime, u32)> {
    let client = t.client().await;
    let mut events = client.core().events();
    // The first call of a new schedule fails on a store that can have lost its record.
    for is_first in [true, false] {
        let call = client.on_schedule(t.request(key), schedule, |guard, _| fail(guard)).await;
        let has_no_record = is_first && matches!(call, Err(Error::Configuration(_)));
        assert!(matches!(call, Ok(_) | Err(Error::Permission(_))) || has_no_record, "{call:?}");
    }
    let reports = std::iter::from_fn(|| events.try_recv()).filter_map(|event| match event.kind {
        EventKind::OccurrencesSkipped { first, count, .. } => Some((first, count)),
        _ => None,
    });
    reports.collect()
}

async fn skipped_occurrences_are_reported_once(t: Test) {
    let client = t.client().await;
    let minute = current_minute() - 60;
    let due = time_of(minute);
    let strict = daily(minute).max_delay(Duration::from_secs(60));
    for (name, schedule, count) in [("missed", daily(minute), 2), ("late", strict, 3)] {
        let key = t.key(name);
        assert_eq!(skipped(&t, &key, &schedule).await, [(due, 1)], "the first seen occurrence");

        // Make the schedule two days older.
        let names = watermarks::list(&client, &format!("job+{key}@")).await;
        let origin = names.iter().find(|name| !name.ends_with('@')).expect("there is no origin");
        lower(&client, origin, (2 * 24 + 1) * 60 * MINUTE).await;
        assert_eq!(skipped(&t, &key, &schedule).await, [(due - 2 * DAY, count)], "`{key}`");
    }
}

async fn record_from_another_clock_or_zone_causes_a_warning(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let minute = current_minute();
    let schedule = daily(minute);
    let warnings = |topic: &str| {
        client.core().warnings().iter().filter(|warning| warning.contains(topic)).count()
    };
    let call = client.on_schedule(t.request(&key), &schedule, |guard, _| fail(guard)).await;
    expect_error(call, "a failing job");
    assert_eq!(warnings("this machine's clock") + warnings("time zone data"), 0);

    // For the host of that attempt, the occurrence was a minute earlier.
    for name in watermarks::list(&client, "job+").await {
        if name.ends_with('@') {
            lower(&client, &name, MINUTE).await;
        } else if name.ends_with("(occurrence)") {
            lower(&client, &name, 1 << 30).await;
        }
    }
    let job = |_guard, at| async move { Ok::<_, Error>(at) };
    for expected in [ScheduleOutcome::Ran(time_of(minute - 1)), ScheduleOutcome::AlreadyDone] {
        let call = client.on_schedule(t.request(&key), &schedule, job).await;
        assert_eq!(call.expect("on_schedule() failed").outcome, expected);
    }
    assert_eq!((warnings("this machine's clock"), warnings("time zone data")), (0, 1));

    watermarks::raise(&client, &format!("job:{key}"), unix_millis(time_of(minute) + DAY)).await;
    let call = client.on_schedule(t.request(&key), &schedule, job).await;
    assert_eq!(call.expect("on_schedule() failed").outcome, ScheduleOutcome::AlreadyDone);
    assert_eq!(warnings("in the future"), 1);
}
