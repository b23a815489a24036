//! `on_schedule`, in simulated time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit::ScheduleOutcome::{AlreadyDone, FirstSeen, Ran, RunningElsewhere, TooLate};
use lockkit::testing::TestLock;
use lockkit::{
    DistributedLock, Error, EventKind, JobOutcome, Key, LockExt, Request, Schedule, ScheduleOutcome,
};
use lockkit_core::Stage;
use lockkit_core::support::fnv1a;
use tokio::time::{Instant, sleep};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);

fn at(time: &str) -> SystemTime {
    humantime::parse_rfc3339(&format!("2027-{time}Z")).unwrap()
}

fn utc(expression: &str) -> Schedule {
    Schedule::new(expression, "UTC").unwrap()
}

async fn call(lock: &TestLock, schedule: &Schedule) -> ScheduleOutcome<SystemTime> {
    let job = |_, at| async move { Ok::<_, Error>(at) };
    lock.on_schedule("job", schedule, job).await.unwrap().outcome
}

/// What happened to a job a day before the test.
#[derive(Debug, Clone, Copy, PartialEq)]
enum History {
    Empty,
    Succeeded,
    Failed,
}

impl History {
    const ALL: [Self; 3] = [Self::Empty, Self::Succeeded, Self::Failed];

    /// Returns a store whose clock shows 02:00 on 4 January.
    async fn store(self, schedule: &Schedule) -> TestLock {
        let lock = TestLock::starting_at(at("01-03T02:00:00")).unwrap();
        match self {
            Self::Empty => {}
            Self::Succeeded => assert_eq!(call(&lock, schedule).await, Ran(at("01-03T02:00:00"))),
            Self::Failed => {
                let fail = |_, _| async { Err::<(), _>(Error::permission("deliberate failure")) };
                lock.on_schedule("job", schedule, fail).await.unwrap_err();
            }
        }
        sleep(24 * HOUR).await;
        lock
    }
}

#[tokio::test(start_paused = true)]
async fn deploying_or_editing_starts_no_run() {
    let lock = TestLock::starting_at(at("01-04T15:00:00")).unwrap();
    let night = utc("0 2 * * *");
    let morning = utc("0 9 * * *").max_delay(2 * HOUR);
    assert_eq!(call(&lock, &night).await, FirstSeen);
    sleep(24 * HOUR).await;
    assert_eq!(call(&lock, &morning).await, FirstSeen);
    assert_eq!(call(&lock, &night).await, Ran(at("01-05T02:00:00")));
    sleep(19 * HOUR).await;
    assert_eq!(call(&lock, &morning).await, Ran(at("01-06T09:00:00")));
    assert_eq!(call(&lock, &night).await, AlreadyDone, "a later occurrence has succeeded");
    sleep(26 * HOUR).await;
    assert_eq!(call(&lock, &morning).await, TooLate);

    assert!(lock.forget_job(&Key::new("job").unwrap()).await.unwrap());
    assert_eq!(lock.administer().list_watermarks("").await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn a_new_job_has_missed_nothing() {
    let lock = TestLock::starting_at(at("01-04T10:00:30")).unwrap();
    let mut events = lock.core().events();
    let fail = |_, _| async { Err::<(), _>(Error::permission("deliberate failure")) };
    lock.on_schedule("job", &utc("* * * * *"), fail).await.unwrap_err();
    assert_eq!(lock.jobs("").await.unwrap()[0].next_due, Some(at("01-04T10:00:00")));
    sleep(3 * MINUTE).await;
    assert_eq!(call(&lock, &utc("* * * * *")).await, Ran(at("01-04T10:03:00")));
    let skipped = std::iter::from_fn(|| events.try_recv()).filter_map(|event| match event.kind {
        EventKind::OccurrencesSkipped { first, count, .. } => Some((first, count)),
        _ => None,
    });
    assert_eq!(skipped.collect::<Vec<_>>(), [(at("01-04T10:01:00"), 2)]);
}

#[tokio::test(start_paused = true)]
async fn an_early_call_waits_and_a_failed_first_run_is_retried() {
    let lock = TestLock::starting_at(at("01-04T01:59:57")).unwrap();
    let schedule = utc("0 2 * * *");
    let start = Instant::now();
    let fail = |_, _| async { Err::<(), _>(Error::permission("deliberate failure")) };
    assert!(lock.on_schedule("job", &schedule, fail).await.is_err());
    assert_eq!(start.elapsed(), Duration::from_secs(3));
    sleep(20 * HOUR).await;
    assert_eq!(call(&lock, &schedule).await, Ran(at("01-04T02:00:00")));
}

#[tokio::test(start_paused = true)]
async fn once_per_and_a_schedule_do_not_repeat_each_other() {
    let lock = TestLock::starting_at(at("01-04T01:59:40")).unwrap();
    let schedule = utc("0 2 * * *");
    let once_per = || lock.once_per("job", 24 * HOUR, |_| async { Ok::<_, Error>(()) });
    assert_eq!(once_per().await.unwrap(), JobOutcome::Ran(()));
    sleep(MINUTE).await;
    assert_eq!(call(&lock, &schedule).await, AlreadyDone);
    sleep(24 * HOUR).await;
    assert_eq!(call(&lock, &schedule).await, Ran(at("01-05T02:00:00")));
    let last_success = at("01-05T02:00:00");
    assert_eq!(once_per().await.unwrap(), JobOutcome::AlreadyDone { last_success });
}

#[tokio::test(start_paused = true)]
async fn an_early_run_of_once_per_counts_for_the_occurrence() {
    let lock = TestLock::starting_at(at("01-04T00:00:01")).unwrap();
    let ran = lock.once_per("job", 24 * HOUR, |_| async { Ok::<_, Error>(()) }).await;
    assert_eq!(ran.unwrap(), JobOutcome::Ran(()));
    sleep(2 * HOUR).await;
    assert_eq!(call(&lock, &utc("0 2 * * *")).await, AlreadyDone);
}

#[tokio::test(start_paused = true)]
async fn only_a_run_of_the_occurrence_counts_as_running_elsewhere() {
    let schedule = utc("0 2 * * *").max_delay(MINUTE);
    for history in History::ALL {
        let lock = history.store(&schedule).await;
        let other = lock.another_client();
        let manual = other.acquire("job").await.unwrap();
        for request in [Request::new("job"), Request::new("job").timeout(MINUTE / 6)] {
            let job = |_, _| async { Ok::<_, Error>(()) };
            let result = lock.on_schedule(request, &schedule, job).await;
            let is_busy = matches!(result, Err(Error::NotAcquired(_)));
            assert!(is_busy, "a manual run is not this occurrence ({history:?}): {result:?}");
        }
        manual.release().await.unwrap();

        let job = |_, _| async {
            assert_eq!(call(&other, &schedule).await, RunningElsewhere);
            sleep(HOUR).await;
            assert_eq!(call(&other, &schedule).await, RunningElsewhere, "it started in time");
            Err::<(), _>(Error::permission("deliberate failure"))
        };
        assert!(matches!(lock.on_schedule("job", &schedule, job).await, Err(Error::Permission(_))));
        assert_eq!(call(&other, &schedule).await, TooLate);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_run_of_an_earlier_occurrence_is_another_holder() {
    let earlier = utc("0 1 * * *");
    let lock = TestLock::starting_at(at("01-03T12:00:00")).unwrap();
    assert_eq!(call(&lock, &earlier).await, FirstSeen);
    sleep(14 * HOUR).await;

    let other = lock.another_client();
    let job = |_, _| async {
        let work = |_, _| async { Ok::<_, Error>(()) };
        let result = other.on_schedule("job", &utc("0 2 * * *"), work).await;
        assert!(result.is_err_and(|error| error.is_busy()), "that run is not this occurrence");
        Ok::<_, Error>(())
    };
    assert_eq!(lock.on_schedule("job", &earlier, job).await.unwrap().outcome, Ran(()));
}

#[tokio::test(start_paused = true)]
async fn only_a_run_of_the_period_counts_as_running_elsewhere() {
    let lock = TestLock::starting_at(at("01-04T02:00:00")).unwrap();
    let other = lock.another_client();
    let hourly = || other.once_per("job", HOUR, |_| async { Ok::<_, Error>(()) });
    let assert_busy = async |holder: &str| {
        let result = hourly().await;
        assert!(result.as_ref().is_err_and(Error::is_busy), "{holder} is not the run: {result:?}");
    };

    let manual = lock.acquire("job").await.unwrap();
    assert_busy("a plain lock").await;
    manual.release().await.unwrap();

    let long_run = |_| async {
        assert_eq!(hourly().await.unwrap(), JobOutcome::RunningElsewhere);
        sleep(HOUR).await;
        assert_busy("the previous period's attempt").await;
        Ok::<_, Error>(())
    };
    assert_eq!(lock.once_per("job", HOUR, long_run).await.unwrap(), JobOutcome::Ran(()));
    assert_eq!(hourly().await.unwrap(), JobOutcome::Ran(()));
}

#[test]
fn a_step_may_not_exceed_its_field() {
    for expression in [
        "*/61 * * * *",
        "*/300 * * * *",
        "*/99999999999999999999999 * * * *",
        "0-59/90 * * * *",
        "5/90 * * * *",
        "0,10-50/75 * * * *",
        "0 */25 * * *",
        "0 0 */32 * *",
        "0 0 1 JAN-DEC/13 *",
        "0 0 * * */8",
    ] {
        let error = Schedule::new(expression, "UTC").expect_err(expression).to_string();
        assert!(error.contains("use a period"), "{error}");
    }
    for expression in ["*/60 */24 */31 */12 *", "0 0 * * */7", "17-59/60 9-17/12 * * MON-FRI/2"] {
        utc(expression);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stored_schedule_with_an_excessive_step_is_listed_and_can_be_replaced() {
    // What release 0.1.5 stores for a new job with this schedule at 02:10.
    let text = "*/90 * * * * UTC";
    let id = fnv1a(text);
    let details = format!("job+{:016x}", fnv1a("job"));
    let since = at("01-04T02:10:00").duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let is_schedule = 1 << 28;
    let lock = TestLock::starting_at(at("01-04T02:10:00")).unwrap();
    for (name, value) in [
        ("job+job@".to_owned(), 1),
        (format!("job+job@{id:016x}"), (since - 300) * 1000),
        (format!("{details}({text})"), 1),
        (format!("{details}(current)"), (since << 31) | is_schedule | (id % is_schedule)),
    ] {
        lock.administer().raise_watermark(&Key::new(name).unwrap(), value).await.unwrap();
    }
    let listed = async || {
        let job = lock.jobs("").await.unwrap().remove(0);
        (job.schedule.unwrap(), job.next_due.unwrap())
    };
    assert_eq!(listed().await, (text.to_owned(), at("01-04T03:00:00")));

    assert_eq!(call(&lock, &utc("*/30 * * * *")).await, FirstSeen);
    assert_eq!(listed().await, ("*/30 * * * * UTC".to_owned(), at("01-04T02:30:00")));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_takes_over_a_failed_run_only_within_max_delay() {
    let schedule = utc("0 2 * * *").max_delay(10 * MINUTE);
    for history in History::ALL {
        for (duration, expected) in [(9 * MINUTE, Ran(())), (11 * MINUTE, TooLate)] {
            let lock = history.store(&schedule).await;
            let other = lock.another_client();
            let first = lock.on_schedule("job", &schedule, |_, _| async {
                sleep(duration).await;
                Err::<(), _>(Error::permission("deliberate failure"))
            });
            let request = Request::new("job").wait_forever();
            let waiter = other.on_schedule(request, &schedule, |_, _| async { Ok::<_, Error>(()) });
            let (first, waiter) = tokio::join!(biased; first, waiter);
            assert!(matches!(first, Err(Error::Permission(_))), "{first:?}");
            assert_eq!(waiter.unwrap().outcome, expected, "after a wait ({history:?})");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_does_not_fail_a_call_that_finds_the_key_held() {
    let schedule = utc("0 2 * * *");
    for history in History::ALL {
        let lock = history.store(&schedule).await;
        let slow = Faulty::new(Arc::new(lock.another_client()));
        for stage in [Stage::Try, Stage::First, Stage::Wait] {
            slow.every(Op::Attempt(stage), Fault::Delay(Duration::from_millis(400)));
        }
        let manual = lock.acquire("job").await.unwrap();
        let release = async {
            sleep(Duration::from_secs(2)).await;
            manual.release().await.unwrap();
        };
        let call = slow.on_schedule("job", &schedule, |_, _| async { Ok::<_, Error>(()) });
        assert_eq!(tokio::join!(call, release).0.unwrap().outcome, Ran(()), "{history:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_does_not_repeat_a_run_that_outlasts_the_next_occurrence() {
    let schedule = &utc("* * * * *");
    let run = |lock: TestLock| async move {
        let job = |_, _| async {
            sleep(2 * MINUTE).await;
            Ok::<_, Error>(())
        };
        lock.on_schedule(Request::new("job").wait_forever(), schedule, job).await.unwrap()
    };
    for history in History::ALL {
        let lock = history.store(schedule).await;
        let (first, waiter) =
            tokio::join!(biased; run(lock.another_client()), run(lock.another_client()));
        assert_eq!((first.outcome, waiter.outcome), (Ran(()), AlreadyDone), "{history:?}");
        assert_eq!(call(&lock, schedule).await, Ran(at("01-04T02:02:00")));
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_make_up_only_the_latest_occurrence() {
    let lock = TestLock::starting_at(at("01-04T02:00:00")).unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for length in [55 * MINUTE, MINUTE, MINUTE, MINUTE] {
        let lock = lock.another_client();
        calls.spawn(async move {
            let job = |_, at| async move {
                sleep(length).await;
                Ok::<_, Error>(at)
            };
            let request = Request::new("job").wait_forever();
            lock.on_schedule(request, &utc("*/10 * * * *"), job).await.unwrap().outcome
        });
        sleep(10 * MINUTE).await;
    }
    let outcomes = calls.join_all().await;
    let ran: Vec<_> = outcomes.into_iter().filter(|outcome| *outcome != AlreadyDone).collect();
    assert_eq!(ran, [Ran(at("01-04T02:00:00")), Ran(at("01-04T02:50:00"))], "a backlog");
}

/// Calls the job every ten minutes, on each of `schedules`.
async fn call_for(lock: &TestLock, hours: u32, schedules: &[&Schedule]) {
    for _ in 0..hours * 6 {
        for schedule in schedules {
            let _ = call(lock, schedule).await;
        }
        sleep(10 * MINUTE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_schedules_that_stay_in_use_cause_a_warning() {
    let lock = TestLock::starting_at(at("01-04T12:00:00")).unwrap();
    let berlin = |expression| Schedule::new(expression, "Europe/Berlin").unwrap();
    let [first, second, third] = ["0 2 * * *", "0 3 * * *", "*/10 * * * *"].map(berlin);
    call_for(&lock, 30, &[&first]).await;
    // A slow rollout past midnight, and then another with a rollback.
    call_for(&lock, 20, &[&first, &second]).await;
    call_for(&lock, 48, &[&second]).await;
    call_for(&lock, 2, &[&second, &third]).await;
    call_for(&lock, 48, &[&third]).await;
    call_for(&lock, 48, &[&second]).await;
    assert!(lock.core().warnings().is_empty(), "{:?}", lock.core().warnings());

    call_for(&lock, 48, &[&first, &third]).await;
    let warnings = lock.core().warnings();
    assert!(warnings.len() == 1 && warnings[0].contains("several schedules"), "{warnings:?}");
}

/// Hosts with skewed clocks call at random times, with downtime and failures. Each call gets a store
/// with its own clock, and the records of the previous call.
#[tokio::test(start_paused = true)]
async fn each_occurrence_succeeds_once_and_is_due_until_then() {
    const EXPRESSIONS: [&str; 6] =
        ["30 2 * * *", "15,45 1-3 * * *", "*/20 * * * *", "0 0 * * 0", "0 2 1 * *", "@hourly"];
    const ZONES: [&str; 4] = ["UTC", "Europe/Berlin", "America/Santiago", "Australia/Lord_Howe"];
    for seed in 0..100 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let zone = rng.choice(ZONES).unwrap();
        // Two different schedules, as in a rollout.
        let mut expressions = EXPRESSIONS;
        rng.shuffle(&mut expressions);
        let schedules = [0, 1].map(|index| Schedule::new(expressions[index], zone).unwrap());
        let mut now =
            at(rng.choice(["03-26T00:00:00", "10-29T00:00:00", "04-01T00:00:00"]).unwrap());
        let mut records: Vec<(Key, u64)> = Vec::new();
        let mut succeeded = BTreeSet::new();
        let mut first_calls = [None; 2];
        for _ in 0..100 {
            let longest_gap = rng.choice([60, 3600, 3600, 4 * 86_400]).unwrap();
            now += Duration::from_secs(rng.u64(..longest_gap));
            let clock = now + Duration::from_secs(rng.u64(..120));
            let index = rng.usize(..2);
            let lock = TestLock::starting_at(clock).unwrap();
            for (name, value) in records.drain(..) {
                lock.administer().raise_watermark(&name, value).await.unwrap();
            }
            let fails = rng.u8(..3) == 0;
            let (sender, mut receiver) = tokio::sync::oneshot::channel();
            let job = move |_, at| async move {
                sender.send(at).unwrap();
                if fails { Err(Error::permission("deliberate failure")) } else { Ok(()) }
            };
            let result = lock.on_schedule("job", &schedules[index], job).await;
            let attempted = receiver.try_recv().ok();
            let occurrence = attempted.unwrap_or_else(|| result.as_ref().unwrap().scheduled_at);
            let first_call = *first_calls[index].get_or_insert(clock);
            let is_due =
                succeeded.last() < Some(&occurrence) && occurrence + 5 * MINUTE >= first_call;
            assert_eq!(attempted.is_some(), is_due, "seed {seed} at {clock:?}: {result:?}");
            assert!(occurrence <= clock + Duration::from_secs(10), "seed {seed}");
            if let Ok(result) = result {
                assert!(result.next_due > clock, "seed {seed}: {result:?} is not the latest");
                assert!(result.outcome != Ran(()) || succeeded.insert(occurrence), "seed {seed}");
            }
            for name in lock.administer().list_watermarks("").await.unwrap() {
                let value = lock.administer().watermark(&name).await.unwrap();
                records.push((name, value));
            }
        }
    }
}
