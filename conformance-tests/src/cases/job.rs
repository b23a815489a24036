//! `once_per`: a job succeeds once per period, and is retried until it does.
//!
//! Most cases use a long period and write the job's records to simulate the passage of time.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockkit_core::blocking::Lock;
use lockkit_core::{
    Admin, AdminOps, Claim, Contender, Core, Deadline, DistributedLock, Error, JobOutcome, Key,
    LockExt, Memory, Request, Result, Schedule, ScheduleOutcome,
};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::runtimes::on_a_thread;
use super::watermarks;
use crate::cases::case::case_group;
use crate::fixture::check::{assert_free, assert_safe, expect_error, expect_lost, has_waited};
use crate::fixture::child::{Child, ChildRequest, Instruction};
use crate::fixture::context::{Client, OP_TIMEOUT, SLACK, Test, WAIT_LIMIT};
use crate::fixture::eventually::eventually;
use crate::fixture::interruption::{InterruptedWork, Interruption};
use crate::fixture::timing::stretched;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "job";
    one_instance_runs_it_in_each_period [Watermarks] safety;
    simultaneous_callers_do_not_all_skip_it [Watermarks] safety;
    reports_each_outcome [Watermarks];
    waiter_does_not_repeat_a_run_that_ends_in_the_next_period [Watermarks];
    survives_lost_replies_about_its_record [Watermarks];
    waiter_takes_over_an_interrupted_run [Watermarks];
    killed_run_is_retried_and_success_outlives_the_process [Watermarks Processes];
    each_occurrence_of_a_schedule_succeeds_once [Watermarks] safety;
    records_do_not_accumulate [Watermarks];
    periods_do_not_drift [Watermarks] engine;
    tolerates_clock_skew [Watermarks Processes] faketime;
    invalid_requests_are_rejected [Watermarks] engine;
    works_in_the_blocking_api [Watermarks];
}

/// A period that outlasts the case. One minute is one percent of it.
pub(super) const PERIOD: Duration = Duration::from_mins(100);

/// Returns a request with the default timeout of `once_per`, which does not wait.
pub(super) fn job_request(t: &Test, key: &str) -> Request {
    Request::new(key).ttl(t.normal_ttl()).op_timeout(stretched(OP_TIMEOUT))
}

async fn try_run(client: &Client, request: Request, period: Duration) -> Result<JobOutcome<()>> {
    client.once_per(request, period, |_guard| async { Ok(()) }).await
}

async fn run(client: &Client, request: Request) -> JobOutcome<()> {
    try_run(client, request, PERIOD).await.expect("once_per() failed")
}

fn spawn_run(client: &Client, request: Request) -> JoinHandle<JobOutcome<()>> {
    let client = Client::clone(client);
    tokio::spawn(async move { run(&client, request).await })
}

async fn last_success(client: &Client, key: &str) -> Option<SystemTime> {
    client.last_success(&Key::new(key).expect("invalid key")).await.expect("last_success() failed")
}

async fn forget(client: &Client, key: &str) -> bool {
    client.forget_job(&Key::new(key).expect("invalid key")).await.expect("forget_job() failed")
}

/// Returns the names of the watermarks that record the first attempt and the last success.
fn record_names(key: &str) -> [String; 2] {
    [format!("job@{key}"), format!("job:{key}")]
}

pub(super) fn unix_millis(time: SystemTime) -> u64 {
    let millis = time.duration_since(UNIX_EPOCH).expect("the time is before 1970").as_millis();
    millis.try_into().expect("the time is out of range")
}

/// The schedule with a daily occurrence at this Unix `minute`.
pub(super) fn daily(minute: u64) -> Schedule {
    let expression = format!("{} {} * * *", minute % 60, minute / 60 % 24);
    Schedule::new(&expression, "UTC").expect("invalid schedule")
}

/// Makes the first call with a `schedule` whose latest occurrence is too old to run. If the store has only
/// just started and is not durable, that call fails and the next one skips the occurrence.
pub(super) async fn assert_first_seen(t: &Test, client: &Client, key: &str, schedule: &Schedule) {
    let call = || client.on_schedule(t.request(key), schedule, |_, _| async { Ok::<_, Error>(()) });
    let mut result = call().await;
    if let Err(error @ Error::Configuration(_)) = &result {
        let loss = client.administer().possible_data_loss(key).await;
        assert!(loss.expect("request failed").is_some(), "the store is durable: {error}");
        result = call().await;
    }
    let outcome = result.expect("on_schedule() failed").outcome;
    assert_eq_unless_starved!(outcome, ScheduleOutcome::FirstSeen);
}

/// Moves the job's records into the past, as if `minutes` had elapsed.
async fn advance(client: &Client, key: &str, minutes: u64) {
    let mut records = Vec::new();
    for name in record_names(key) {
        records.push((watermarks::read(client, &name).await, name));
    }
    assert_unless_starved!(forget(client, key).await, "the job has no records");
    for (time, name) in records.into_iter().filter(|(time, _)| *time > 0) {
        watermarks::raise(client, &name, time - minutes * 60_000).await;
    }
}

/// Returns the keys of two jobs that are due. One is new, and the other succeeded in the previous
/// period.
async fn due_jobs(t: &Test, client: &Client) -> [String; 2] {
    let old = t.key("old");
    assert_eq!(run(client, t.request(&old)).await, JobOutcome::Ran(()));
    advance(client, &old, 100).await;
    [t.key("new"), old]
}

#[track_caller]
fn assert_done(outcome: &JobOutcome<()>, why: &str) {
    assert_safe!(*outcome != JobOutcome::Ran(()), "{why}, but the job ran again");
    let is_done = matches!(outcome, JobOutcome::AlreadyDone { .. });
    assert_unless_starved!(is_done, "{why}, but got {outcome:?}");
}

/// Returns whether one of the calls of a period ran the job, and asserts that no other did. Call it
/// before unwrapping the results, so that a timeout cannot hide a second run.
#[track_caller]
fn ran_once(outcomes: &[Result<JobOutcome<()>>]) -> bool {
    let runs = outcomes.iter().filter(|outcome| matches!(outcome, Ok(JobOutcome::Ran(())))).count();
    assert_safe!(runs <= 1, "the job ran {runs} times in one period: {outcomes:?}");
    runs == 1
}

async fn one_instance_runs_it_in_each_period(t: Test) {
    let key = t.key("a");
    let clients = t.clients(4).await;
    for period in 0..3 {
        // Some instances wait for the run, and the others do not.
        let requests = [job_request(&t, &key), t.request(&key)].into_iter().cycle();
        let instances = clients.iter().zip(requests).map(|(client, request)| {
            let client = Client::clone(client);
            tokio::spawn(async move { try_run(&client, request, PERIOD).await })
        });
        let mut outcomes = Vec::new();
        for instance in instances.collect::<Vec<_>>() {
            outcomes.push(instance.await.expect("task panicked"));
        }
        let ran = ran_once(&outcomes);
        assert_unless_starved!(outcomes.iter().all(Result::is_ok), "a call failed: {outcomes:?}");
        assert!(ran, "exactly one instance must run in period {period}: {outcomes:?}");
        assert_done(&run(&clients[0], job_request(&t, &key)).await, "the job has succeeded");
        advance(&clients[0], &key, 100).await;
    }
}

/// A caller may get an error instead, as after a split Redlock vote.
async fn simultaneous_callers_do_not_all_skip_it(t: Test) {
    let clients = t.warm_clients(3, t.normal_ttl()).await;
    let more = [(); 4].map(|()| t.key("a"));
    for key in due_jobs(&t, &clients[0]).await.into_iter().chain(more) {
        let call = |index: usize| try_run(&clients[index], job_request(&t, &key), PERIOD);
        let outcomes: [_; 3] = tokio::join!(call(0), call(1), call(2)).into();
        let ran = ran_once(&outcomes);
        assert!(ran || outcomes.iter().any(Result::is_err), "all skipped the job: {outcomes:?}");
        let failed = outcomes.iter().any(|outcome| matches!(outcome, Err(Error::Unavailable(_))));
        assert_unless_starved!(ran || failed, "one must run the job or fail: {outcomes:?}");
    }
}

async fn waiter_does_not_repeat_a_run_that_ends_in_the_next_period(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let logged = t.faulty().await;
    let b: Client = logged.clone();
    let (sender, waiter) = oneshot::channel();
    let first = a.once_per(t.request(&key), PERIOD, |_guard| async {
        let _ = sender.send(spawn_run(&b, t.request(&key)));
        eventually(WAIT_LIMIT, "the other instance waits", || has_waited(&logged, &key)).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
        // Move the first attempt back, so that the next period opens now.
        let [origin, _] = record_names(&key);
        a.administer().remove_watermark(&Key::new(&origin)?).await?;
        watermarks::raise(&a, &origin, unix_millis(SystemTime::now() - PERIOD * 9 / 10)).await;
        Ok::<_, Error>(())
    });
    assert_eq!(first.await.expect("once_per() failed"), JobOutcome::Ran(()));
    let waiter = waiter.await.expect("the job did not run").await.expect("task panicked");
    assert_done(&waiter, "the run that the caller waited for has succeeded");
    assert_eq!(run(&b, t.request(&key)).await, JobOutcome::Ran(()), "the next period is open");
}

/// A client that loses the reply to every other request of one kind.
#[derive(Debug, Clone)]
struct LossyRecords {
    inner: Client,
    loses_writes: bool,
    lost_previous: Arc<AtomicBool>,
}

impl LossyRecords {
    fn reply<T>(&self, is_write: bool, result: Result<T>) -> Result<T> {
        if is_write == self.loses_writes && !self.lost_previous.fetch_not(Ordering::Relaxed) {
            return Err(Error::unavailable("deliberately lost reply"));
        }
        result
    }
}

impl DistributedLock for LossyRecords {
    fn core(&self) -> &Core {
        self.inner.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.inner.contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        // The engine does not retry the calls of an in-memory client, so each loss reaches the job.
        Some(Arc::new(self.clone()).into_admin(Memory::new().core()))
    }
}

impl AdminOps for LossyRecords {
    async fn ping(&self, _: Deadline) -> Result<()> {
        self.inner.ping().await
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        self.reply(false, self.inner.administer().until(deadline).watermark(name).await)
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.reply(true, self.inner.administer().until(deadline).raise_watermark(name, value).await)
    }
}

async fn survives_lost_replies_about_its_record(t: Test) {
    let inner = t.client().await;
    for loses_writes in [false, true] {
        for key in due_jobs(&t, &inner).await {
            let lost_previous = Arc::default();
            let lossy: Client =
                Arc::new(LossyRecords { inner: inner.clone(), loses_writes, lost_previous });
            assert_eq!(run(&lossy, t.request(&key)).await, JobOutcome::Ran(()));
            assert_done(&run(&lossy, t.request(&key)).await, "the job has succeeded");
        }
    }
}

async fn reports_each_outcome(t: Test) {
    let client = t.client().await;
    for key in due_jobs(&t, &client).await {
        check_outcomes(&t, key).await;
    }
}

async fn check_outcomes(t: &Test, key: String) {
    let a = t.client().await;
    let logged = t.faulty().await;
    let b: Client = logged.clone();
    let previous = last_success(&b, &key).await;
    let failure = |_guard| async { Err::<(), _>(Error::permission("deliberate failure")) };
    let failed = a.once_per(job_request(t, &key), PERIOD, failure).await;
    assert!(matches!(failed, Err(Error::Permission(_))), "expected the job's error: {failed:?}");
    assert_eq!(last_success(&b, &key).await, previous, "a failure was recorded as a success");

    let before = SystemTime::now();
    let (sender, started) = oneshot::channel();
    let retry = a.once_per(job_request(t, &key), PERIOD, |_guard| async {
        let start = SystemTime::now();
        assert_eq!(run(&b, job_request(t, &key)).await, JobOutcome::RunningElsewhere);
        let waiter = spawn_run(&b, t.request(&key));
        eventually(WAIT_LIMIT, "the other instance waits", || has_waited(&logged, &key)).await;
        let _ = sender.send((start, waiter));
        Ok::<_, Error>(42)
    });
    assert_eq!(retry.await.expect("once_per() failed"), JobOutcome::Ran(42));
    let (start, waiter) = started.await.expect("the job did not run");

    let recorded = last_success(&b, &key).await.expect("the success was not recorded");
    let expected = unix_millis(before)..=unix_millis(start);
    assert!(expected.contains(&unix_millis(recorded)), "{recorded:?} is not the run's start");
    let done = JobOutcome::AlreadyDone { last_success: recorded };
    assert_eq!(waiter.await.expect("task panicked"), done, "the waiter must skip the job");
    assert!(a.close(WAIT_LIMIT).await, "the client did not close");
    assert_eq!(run(&b, job_request(t, &key)).await, done, "the record must outlive its client");
    assert_free(&*b, t.request(&key), "a finished job does not keep its key").await;
}

async fn waiter_takes_over_an_interrupted_run(t: Test) {
    let a = t.client().await;
    let logged = t.faulty().await;
    let b: Client = logged.clone();
    for interruption in Interruption::ALL {
        for key in due_jobs(&t, &a).await {
            let work = InterruptedWork::new(interruption);
            let request = work.request(t.request(&key).ttl(t.long_ttl()));
            let client = Client::clone(&a);
            let job = work.clone().run::<()>();
            let first =
                tokio::spawn(async move { client.once_per(request, PERIOD, |_| job).await });
            work.wait_for_start(&first).await;
            let waiter = spawn_run(&b, t.request(&key));
            let is_waiting = || has_waited(&logged, &key) || waiter.is_finished();
            eventually(WAIT_LIMIT, "the other instance waits", is_waiting).await;
            work.interrupt(first).await;
            let outcome = waiter.await.expect("task panicked");
            assert_eq!(outcome, JobOutcome::Ran(()), "the waiter must run after {interruption:?}");
            assert_done(&run(&a, t.request(&key)).await, "the waiter has succeeded");
        }
    }
}

/// Runs a job that succeeds in `child`. Returns `ran`, `done`, `running` or an error message.
async fn run_in_child(t: &Test, child: &mut Child, key: &str) -> String {
    let request = ChildRequest { ttl: t.normal_ttl(), ..t.child_request(key) };
    child.send(Instruction::Job { id: "job".into(), period: PERIOD, hangs: false, request }).await;
    child.wait_for("job", "ended", WAIT_LIMIT).await.detail
}

async fn killed_run_is_retried_and_success_outlives_the_process(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut first = t.child().await;
    let mut second = t.child().await;
    let request = t.child_request(&key);
    first.send(Instruction::Job { id: "job".into(), period: PERIOD, hangs: true, request }).await;
    first.wait_for("job", "running", WAIT_LIMIT).await;
    first.kill().await;
    assert_eq!(last_success(&client, &key).await, None, "a killed run was recorded as a success");
    assert_eq!(run_in_child(&t, &mut second, &key).await, "ran");
    second.kill().await;
    assert_done(&run(&client, job_request(&t, &key)).await, "a dead process has run the job");
}

/// The schedule is that of the current minute, so its next occurrence is a day away.
async fn each_occurrence_of_a_schedule_succeeds_once(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let minute = unix_millis(SystemTime::now()) / 60_000;
    let schedule = daily(minute);
    let due = UNIX_EPOCH + Duration::from_secs(minute * 60);
    let job = |_guard, at| async move { Ok::<_, Error>(at) };
    assert_first_seen(&t, &a, &key, &daily(minute - 60)).await;

    let lock = Lock::new(Client::clone(&b));
    let request = t.request(&key);
    let copy = schedule.clone();
    on_a_thread(move || {
        let failed = lock.on_schedule(request, &copy, |_guard, at| {
            assert_eq!(at, due);
            Err::<(), _>(Error::permission("deliberate failure"))
        });
        assert_unless_starved!(
            matches!(failed, Err(Error::Permission(_))),
            "expected its error: {failed:?}"
        );
    })
    .await;

    let (first, second) = tokio::join!(
        a.on_schedule(t.request(&key), &schedule, job),
        b.on_schedule(t.request(&key), &schedule, job)
    );
    let outcomes = [first, second].map(|call| call.expect("on_schedule() failed").outcome);
    let runs = outcomes.iter().filter(|outcome| matches!(outcome, ScheduleOutcome::Ran(_)));
    assert_eq!(runs.count(), 1, "exactly one instance must run: {outcomes:?}");
    for expected in [ScheduleOutcome::Ran(due), ScheduleOutcome::AlreadyDone] {
        assert_unless_starved!(outcomes.contains(&expected), "no {expected:?}: {outcomes:?}");
    }
    assert_eq!(last_success(&a, &key).await, Some(due));
    assert_unless_starved!(forget(&a, &key).await, "the job has no records");
    assert_unless_starved!(
        watermarks::list(&a, "job").await.is_empty(),
        "forget_job() left a record"
    );
}

async fn records_do_not_accumulate(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let period = Duration::from_millis(100);
    assert!(!forget(&client, &key).await, "a job that never ran has records");
    let mut previous = None;
    for _ in 0..3 {
        let outcome = try_run(&client, t.request(&key), period).await.expect("once_per() failed");
        assert_eq!(outcome, JobOutcome::Ran(()), "a whole period has elapsed");
        let recorded = last_success(&client, &key).await;
        assert!(recorded > previous, "the last success is {recorded:?} after {previous:?}");
        previous = recorded;
        tokio::time::sleep(period + Duration::from_millis(2)).await;
    }
    let names = watermarks::list(&client, "job").await;
    let has_times = record_names(&key).iter().all(|name| names.contains(name));
    assert!(has_times && names.len() == 4, "the job has these records: {names:?}");
    assert_done(&run(&client, job_request(&t, &key)).await, "the long period has not elapsed");
    assert!(forget(&client, &key).await, "the job has no records");
    assert!(watermarks::list(&client, "job").await.is_empty(), "forget_job() left a record");
    assert_eq!(last_success(&client, &key).await, None);
    assert_eq!(run(&client, t.request(&key)).await, JobOutcome::Ran(()), "it was forgotten");
}

/// Periods start every 100 minutes from the first attempt, and open 10 minutes early.
async fn periods_do_not_drift(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let failure = |_guard| async { Err::<(), _>(Error::permission("deliberate failure")) };
    expect_error(client.once_per(t.request(&key), PERIOD, failure).await, "a failing job");
    let schedule = [
        (60, true, "the first attempt failed"),
        (85, false, "the retry succeeded in this period"),
        (100, true, "a late retry does not delay the next period"),
        (185, false, "the next period has not opened"),
        (195, true, "the next period opens early"),
        (205, false, "an early run counts for its period"),
        (285, false, "an early run does not advance the next period"),
        (780, true, "several periods were missed"),
        (785, false, "missed periods are not made up"),
        (800, true, "a late run does not delay the next period"),
    ];
    let mut elapsed = 0;
    for (minute, is_due, why) in schedule {
        advance(&client, &key, minute - elapsed).await;
        elapsed = minute;
        let outcome = run(&client, t.request(&key)).await;
        assert_eq!(outcome == JobOutcome::Ran(()), is_due, "{outcome:?} at {minute} min: {why}");
    }
}

/// Only the child's clock is set, and only forward: TLS certificates would not be valid yet in the
/// past. This process is the instance with the slow clock.
async fn tolerates_clock_skew(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let (mut child, clock) = t.child_with_clock(0).await;
    assert_eq!(run(&client, job_request(&t, &key)).await, JobOutcome::Ran(()));
    for (minutes_ahead, expected) in [(5, "done"), (50, "done"), (95, "ran")] {
        clock.set(minutes_ahead * 60).expect("failed to set the clock");
        let outcome = run_in_child(&t, &mut child, &key).await;
        assert_eq!(outcome, expected, "with a clock that is {minutes_ahead} minutes ahead");
    }
    assert_done(&run(&client, job_request(&t, &key)).await, "a faster clock recorded a success");
    advance(&client, &key, 100).await;
    assert_done(&run(&client, job_request(&t, &key)).await, "the child ran early for this period");
}

async fn invalid_requests_are_rejected(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let request = || job_request(&t, &key);
    let plain = t.client().await;
    // A clock that was far ahead must not suppress the job silently.
    let future_key = t.key("future");
    for (name, time) in record_names(&future_key).iter().zip([Duration::ZERO, PERIOD * 3]) {
        watermarks::raise(&plain, name, unix_millis(SystemTime::now() + time)).await;
    }
    let invalid = [
        ("an owner", request().owner("job-7"), PERIOD),
        ("min_hold", request().min_hold(SLACK), PERIOD),
        ("shared mode", request().shared(), PERIOD),
        ("a permit", request().permit(NonZeroU32::MIN), PERIOD),
        ("a key of 509 bytes", job_request(&t, &"k".repeat(509)), PERIOD),
        ("a period of zero", request(), Duration::ZERO),
        ("a period under 1 ms", request(), Duration::from_micros(999)),
        ("a success in the far future", job_request(&t, &future_key), PERIOD),
    ];
    for (what, request, period) in invalid {
        let error = expect_error(try_run(&(client.clone() as Client), request, period).await, what);
        assert!(matches!(error, Error::Configuration(_)), "{what}: {error:?}");
    }
    assert!(client.log().is_empty(), "an invalid request was sent to the store");
    let longest = "k".repeat(508);
    t.track_key(&longest);
    for key in [&longest, &future_key] {
        forget(&plain, key).await;
        let outcome = try_run(&plain, t.request(key), Duration::MAX).await;
        assert_eq!(outcome.expect("once_per() failed"), JobOutcome::Ran(()));
    }
}

async fn works_in_the_blocking_api(t: Test) {
    let name = t.key("a");
    let lock = Lock::new(t.client().await);
    let key = Key::new(&name).expect("invalid key");
    let request = t.request(&name);
    let no_wait = job_request(&t, &name);
    on_a_thread(move || {
        let run = |request: &Request| {
            let outcome = lock.once_per(request.clone(), PERIOD, |_guard| Ok::<_, Error>(()));
            outcome.expect("once_per() failed")
        };
        let failure = || Err::<(), _>(Error::permission("deliberate failure"));
        let failed = lock.once_per(request.clone(), PERIOD, |_guard| failure());
        assert!(matches!(failed, Err(Error::Permission(_))), "expected its error: {failed:?}");
        let panics = || {
            lock.once_per(request.clone(), PERIOD, |_guard| -> Result<()> {
                panic!("deliberate panic")
            })
        };
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(panics)).is_err());
        let overran = lock.once_per(request.clone().max_hold(SLACK), PERIOD, |guard| {
            while guard.is_held() {
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        });
        expect_lost(overran, "a job that completes after a loss");
        assert_eq!(lock.last_success(&key).expect("last_success() failed"), None);

        let nested = lock.once_per(request.clone(), PERIOD, |_guard| Ok::<_, Error>(run(&no_wait)));
        let nested = nested.expect("once_per() failed");
        assert_eq!(nested, JobOutcome::Ran(JobOutcome::RunningElsewhere));
        let recorded = lock.last_success(&key).expect("last_success() failed");
        let last_success = recorded.expect("the success was not recorded");
        assert_eq!(run(&request), JobOutcome::AlreadyDone { last_success });
        assert!(lock.forget_job(&key).expect("forget_job() failed"));
        assert_eq!(run(&request), JobOutcome::Ran(()), "the job was forgotten");
    })
    .await;
}
