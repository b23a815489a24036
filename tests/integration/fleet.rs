//! A simulated fleet with crashes, retries, plain holders, waiters and edited schedules. Every outcome,
//! report and listing is compared with what really ran. Times are milliseconds since the start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lockkit::testing::TestLock;
use lockkit::{
    DistributedLock, Error, EventKind, JobOutcome, JobState, JobStatus, LockExt, Request, Schedule,
    ScheduleOutcome,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const KEY: &str = "job";
const MINUTE: i64 = 60_000;
const TTL: i64 = 30_000;

/// The grace periods of the monitors.
const GRACES: [i64; 3] = [10_000, 2 * MINUTE, 15 * MINUTE];

/// A midnight in UTC.
const START: Duration = Duration::from_secs(20_820 * 86_400);

/// Each has an interval in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timetable {
    Schedule(i64),
    Period(i64),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Succeeds,
    Fails,
    Crashes,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    /// The occurrence, or the start of the period.
    slot: i64,
    start: i64,
    end: i64,
    fate: Fate,
    is_retry: bool,
}

impl Run {
    /// A crashed run keeps its lock for up to a TTL.
    fn may_hold_the_key(self, now: i64) -> bool {
        now <= self.end + if self.fate == Fate::Crashes { TTL } else { 0 }
    }
}

/// What has really happened.
#[derive(Debug, Default)]
struct Truth {
    runs: Vec<Run>,
    /// The end of each plain lock.
    plain: Vec<i64>,
    first_calls: BTreeMap<Timetable, i64>,
    /// The timetable of the call that last started a run or returned without one.
    latest: Option<Timetable>,
    reported: BTreeSet<i64>,
    /// For each grace period whose check has failed, the timetable and the number of successes then.
    alerts: BTreeMap<i64, (Timetable, usize)>,
    /// The kinds of outcomes and states that were checked.
    seen: BTreeSet<String>,
}

impl Truth {
    fn slot(&self, timetable: Timetable, time: i64) -> i64 {
        match timetable {
            Timetable::Schedule(interval) => time / interval * interval,
            Timetable::Period(period) => {
                let origin = self.runs.first().map_or(time, |run| run.start);
                origin + (time - origin + period / 10).div_euclid(period) * period
            }
        }
    }

    fn last_success(&self, now: i64) -> Option<&Run> {
        self.runs.iter().rfind(|run| run.fate == Fate::Succeeds && run.end <= now)
    }

    /// The first slot of `timetable` that the job must run. A new schedule runs the latest occurrence
    /// if that is recent.
    fn first_slot(&self, timetable: Timetable) -> i64 {
        let Timetable::Schedule(interval) = timetable else { return self.runs[0].slot };
        let first_call = self.first_calls[&timetable];
        let latest = self.slot(timetable, first_call);
        if latest + 5 * MINUTE >= first_call { latest } else { latest + interval }
    }

    /// Whether a slot has had no success for longer than `grace`. The only exception is a first
    /// attempt that started in time and is `running`.
    fn is_overdue(&self, timetable: Timetable, running: Option<Run>, grace: i64, now: i64) -> bool {
        let (Timetable::Schedule(interval) | Timetable::Period(interval)) = timetable;
        let has_succeeded = |slot| self.last_success(now).is_some_and(|run| run.slot >= slot);
        let is_excused = |slot| {
            running.is_some_and(|run| {
                self.slot(timetable, run.start) == slot
                    && !run.is_retry
                    && run.start <= slot + grace
            })
        };
        let mut slots =
            (self.first_slot(timetable)..now - grace).step_by(interval.try_into().unwrap());
        slots.any(|slot| !has_succeeded(slot) && !is_excused(slot))
    }

    fn has_plain_holder(&self, now: i64) -> bool {
        self.plain.iter().any(|end| now <= *end)
    }
}

#[derive(Clone)]
struct Fleet {
    seed: u64,
    store: TestLock,
    started: Instant,
    truth: Arc<Mutex<Truth>>,
}

fn duration(millis: i64) -> Duration {
    Duration::from_millis(millis.try_into().unwrap())
}

fn relative(time: SystemTime) -> i64 {
    let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap();
    millis(time.duration_since(SystemTime::UNIX_EPOCH).unwrap()) - millis(START)
}

impl Fleet {
    fn now(&self) -> i64 {
        self.started.elapsed().as_millis().try_into().unwrap()
    }

    async fn hold(self, length: i64, exclusive: bool) {
        let request = if exclusive { Request::new(KEY) } else { Request::new(KEY).shared() };
        if let Some(guard) = self.store.another_client().try_acquire(request).await.unwrap() {
            self.truth.lock().unwrap().plain.push(self.now() + length);
            sleep(duration(length)).await;
            guard.release().await.unwrap();
        }
    }

    fn start_run(&self, timetable: Timetable, at: Option<SystemTime>, length: i64, fate: Fate) {
        let mut truth = self.truth.lock().unwrap();
        let now = self.now();
        let slot = at.map_or_else(|| truth.slot(timetable, now), relative);
        let context = || format!("seed {} at {now}: {truth:?}", self.seed);
        assert_eq!(slot, truth.slot(timetable, now), "not the latest occurrence; {}", context());
        assert!(
            truth.last_success(now).is_none_or(|run| run.slot < slot),
            "a repeat; {}",
            context()
        );
        assert!(truth.runs.iter().all(|run| run.end <= now), "two runs at once; {}", context());
        let is_retry = truth.runs.last().is_some_and(|run| {
            run.fate != Fate::Succeeds && truth.slot(timetable, run.start) == slot
        });
        truth.runs.push(Run { slot, start: now, end: now + length, fate, is_retry });
        truth.latest = Some(timetable);
    }

    /// One call from a new process. It confirms a run elsewhere if it has no `timeout`.
    async fn call(self, timetable: Timetable, timeout: Option<i64>, length: i64, fate: Fate) {
        let client = self.store.another_client();
        let mut events = client.core().events();
        let request = match timeout {
            Some(timeout) => Request::new(KEY).timeout(duration(timeout)),
            None => Request::new(KEY).await_sign_of_life(),
        };
        // An early call waits for the occurrence.
        let mut called = self.now();
        if let Timetable::Schedule(interval) = timetable {
            called = called.max((called + 10_000) / interval * interval);
        }
        self.truth.lock().unwrap().first_calls.entry(timetable).or_insert(called);
        let work = async |at| {
            self.start_run(timetable, at, length, fate);
            sleep(duration(length)).await;
            if fate == Fate::Crashes {
                client.set_connected(false);
                std::future::pending::<()>().await;
            }
            if fate == Fate::Fails { Err(Error::permission("deliberate failure")) } else { Ok(()) }
        };
        let result = match timetable {
            Timetable::Schedule(interval) => {
                let expression = format!("*/{} * * * *", interval / MINUTE);
                let schedule = Schedule::new(&expression, "UTC").unwrap();
                let call = client.on_schedule(request, &schedule, |_, at| work(Some(at)));
                call.await.map(|occurrence| occurrence.outcome)
            }
            Timetable::Period(period) => {
                let call = client.once_per(request, duration(period), |_| work(None));
                call.await.map(|outcome| match outcome {
                    JobOutcome::Ran(()) => ScheduleOutcome::Ran(()),
                    JobOutcome::AlreadyDone { .. } => ScheduleOutcome::AlreadyDone,
                    JobOutcome::RunningElsewhere => ScheduleOutcome::RunningElsewhere,
                })
            }
        };
        self.check_outcome(timetable, called, timeout.is_none(), fate, &result);
        while let Some(event) = events.try_recv() {
            if let EventKind::OccurrencesSkipped { first, count, .. } = event.kind {
                self.check_report(timetable, relative(first), count, called);
            }
        }
    }

    fn check_outcome(
        &self,
        timetable: Timetable,
        called: i64,
        confirms: bool,
        fate: Fate,
        result: &Result<ScheduleOutcome<()>, Error>,
    ) {
        let mut truth = self.truth.lock().unwrap();
        let now = self.now();
        let slot = truth.slot(timetable, called);
        let is_done = truth.last_success(now).is_some_and(|run| run.slot >= slot);
        let holder = truth.runs.last().filter(|run| run.may_hold_the_key(now));
        let is_true = match result {
            Ok(ScheduleOutcome::Ran(())) => fate == Fate::Succeeds && is_done,
            Ok(ScheduleOutcome::AlreadyDone) => is_done,
            Ok(ScheduleOutcome::FirstSeen) => slot + 5 * MINUTE < truth.first_calls[&timetable],
            Ok(ScheduleOutcome::RunningElsewhere) => {
                let is_alive = |run: &Run| !confirms || run.end >= called;
                holder.is_some_and(|run| is_alive(run) && run.slot >= slot)
            }
            Err(Error::NotAcquired(_)) => {
                let is_earlier = |run: &Run| run.slot < slot;
                !is_done && (truth.has_plain_holder(now) || holder.is_some_and(is_earlier))
            }
            Err(Error::Permission(_)) => fate == Fate::Fails,
            Err(Error::Lost(_)) => fate == Fate::Crashes,
            _ => false,
        };
        assert!(
            is_true,
            "seed {}: a call at {called} on {timetable:?} reported {result:?} at {now}: {truth:?}",
            self.seed
        );
        let has_run = matches!(
            result,
            Ok(ScheduleOutcome::Ran(())) | Err(Error::Permission(_) | Error::Lost(_))
        );
        if !has_run {
            truth.latest = Some(timetable);
        }
        let kind = result.as_ref().map_or_else(|e| e.reason().to_owned(), |ok| format!("{ok:?}"));
        truth.seen.insert(kind);
    }

    fn check_report(&self, timetable: Timetable, first: i64, count: u32, called: i64) {
        let Timetable::Schedule(interval) = timetable else { panic!("a period was reported") };
        let mut truth = self.truth.lock().unwrap();
        // Another schedule can share an occurrence that this one skips as first seen.
        if first + 5 * MINUTE < truth.first_calls[&timetable] {
            assert_eq!(called, truth.first_calls[&timetable], "seed {}: a repeat", self.seed);
            return;
        }
        for slot in (0..i64::from(count)).map(|index| first + index * interval) {
            let has_run = truth.runs.iter().any(|run| run.slot == slot);
            let is_new = truth.reported.insert(slot) && slot >= truth.first_slot(timetable);
            assert!(is_new && !has_run, "seed {}: {slot} was reported: {truth:?}", self.seed);
        }
    }

    async fn check_list(&self) {
        let jobs = self.store.jobs("").await.unwrap();
        let mut truth = self.truth.lock().unwrap();
        let now = self.now();
        let (Some(timetable), [job]) = (truth.latest, &jobs[..]) else {
            let is_unrecorded = truth.runs.is_empty() && truth.first_calls.len() <= 3;
            return assert!(is_unrecorded && jobs.len() <= 1, "seed {}: {jobs:?}", self.seed);
        };
        let context = || format!("seed {} at {now}: {job:?} for {truth:?}", self.seed);
        let last = truth.runs.last().copied();
        let expected = match last {
            None => JobState::New,
            Some(run) if now < run.end => JobState::Running,
            Some(run) if run.fate == Fate::Succeeds => JobState::Succeeded,
            Some(run) if run.fate == Fate::Fails => JobState::Failed,
            Some(run) if run.may_hold_the_key(now) && job.state == JobState::Running => job.state,
            Some(_) => JobState::Crashed,
        };
        assert_eq!(job.state, expected, "{}", context());
        assert_eq!(job.started_at.map(relative), last.map(|run| run.start), "{}", context());
        if let Some(run) = last.filter(|run| run.end < now && run.fate != Fate::Crashes) {
            let length = duration(run.end - run.start);
            let error = length.abs_diff(job.duration.unwrap());
            assert!(error <= length / 100 + Duration::from_secs(1), "{}", context());
        }

        let success = truth.last_success(now);
        let (interval, recorded) = match timetable {
            Timetable::Schedule(interval) => (interval, success.map(|run| run.slot)),
            Timetable::Period(period) => (period, success.map(|run| run.start)),
        };
        assert_eq!(job.last_success.map(relative), recorded, "{}", context());
        let after_success = success.map_or(0, |run| truth.slot(timetable, run.slot) + interval);
        let first = truth.first_slot(timetable).max(after_success);
        let running = if expected == JobState::Running { last } else { None };
        let is_running =
            running.is_some_and(|run| !run.is_retry && truth.slot(timetable, run.start) == first);
        // A schedule whose first call is still waiting has no text yet.
        if job.next_due.is_some() || truth.first_calls.len() == 1 {
            let due = if is_running { first + interval } else { first };
            assert_eq!(job.next_due.map(relative), Some(due), "{}", context());
            self.check_monitors(&mut truth, timetable, job, running);
        }
        truth.seen.insert(format!("{expected:?}"));
    }

    /// Applies the rule of `lockkit jobs --check` with each grace period.
    fn check_monitors(
        &self,
        truth: &mut Truth,
        timetable: Timetable,
        job: &JobStatus,
        running: Option<Run>,
    ) {
        let now = self.now();
        let has_succeeded = |run: &&Run| run.fate == Fate::Succeeds && run.end <= now;
        let history = (timetable, truth.runs.iter().filter(has_succeeded).count());
        for grace in GRACES {
            let context =
                || format!("seed {}, grace {grace} at {now}: {job:?} for {truth:?}", self.seed);
            let fails = now - relative(job.next_due_with_grace(duration(grace)).unwrap()) > grace;
            assert_eq!(fails, truth.is_overdue(timetable, running, grace, now), "{}", context());
            let has_failed_before = truth.alerts.get(&grace) == Some(&history);
            assert!(fails || !has_failed_before, "an alert ended by itself; {}", context());
            if fails {
                truth.alerts.insert(grace, history);
            }
            let Some(run) = running.filter(|run| now - run.slot > grace) else { continue };
            let is_only_debt =
                job.next_due_with_grace(duration(grace)).map(relative) >= Some(run.slot);
            let attempt = if run.is_retry { "retry" } else { "first attempt" };
            let result = if fails { "fails" } else { "passes" };
            truth.seen.extend(is_only_debt.then(|| format!("a check {result} during a {attempt}")));
        }
    }

    /// Without an edit, every occurrence before the last run has run or was reported.
    fn check_complete(&self) {
        let truth = self.truth.lock().unwrap();
        let calls: Vec<_> = truth.first_calls.iter().collect();
        let ([(timetable @ Timetable::Schedule(interval), _)], Some(last)) =
            (&calls[..], truth.runs.last())
        else {
            return;
        };
        let slots = truth.first_slot(**timetable)..last.slot;
        for slot in slots.step_by((*interval).try_into().unwrap()) {
            let is_known =
                truth.reported.contains(&slot) || truth.runs.iter().any(|r| r.slot == slot);
            assert!(is_known, "seed {}: {slot} was skipped silently: {truth:?}", self.seed);
        }
    }
}

async fn simulate(seed: u64) -> BTreeSet<String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let store = TestLock::starting_at(SystemTime::UNIX_EPOCH + START).unwrap();
    let fleet = Fleet { seed, store, started: Instant::now(), truth: Arc::default() };
    let mut timetable = match seed % 3 {
        0 => Timetable::Period(10 * MINUTE),
        _ => Timetable::Schedule(10 * MINUTE),
    };
    let mut tasks = JoinSet::new();
    sleep(duration(60 * MINUTE)).await;
    for _ in 0..60 {
        let time = |rng: &mut fastrand::Rng| {
            let longest = rng.choice([TTL, 5 * MINUTE, 25 * MINUTE]).unwrap();
            rng.i64(1..longest)
        };
        sleep(duration(time(&mut rng))).await;
        fleet.check_list().await;
        let length = time(&mut rng);
        match rng.u8(..10) {
            0 if seed % 3 == 2 => {
                timetable = Timetable::Schedule(rng.choice([6, 10, 15]).unwrap() * MINUTE);
            }
            0 | 1 => drop(tasks.spawn(fleet.clone().hold(length, rng.bool()))),
            _ => {
                let timeout = rng.choice([None, Some(0), Some(time(&mut rng.clone()))]).unwrap();
                let fate = rng.choice([Fate::Succeeds, Fate::Fails, Fate::Crashes]).unwrap();
                tasks.spawn(fleet.clone().call(timetable, timeout, length, fate));
            }
        }
        while let Some(task) = tasks.try_join_next() {
            task.unwrap();
        }
    }
    tasks.join_all().await;
    sleep(duration(TTL)).await;
    fleet.check_list().await;
    fleet.check_complete();
    std::mem::take(&mut fleet.truth.lock().unwrap().seen)
}

#[tokio::test(start_paused = true)]
async fn every_outcome_and_listing_is_true() {
    let mut seen = BTreeSet::new();
    for seed in 0..90 {
        seen.extend(simulate(seed).await);
    }
    let outcomes = ["Ran(())", "AlreadyDone", "RunningElsewhere", "FirstSeen", "timeout", "lost"];
    let states = ["New", "Running", "Succeeded", "Failed", "Crashed"];
    let checks = [
        "a check passes during a first attempt",
        "a check fails during a first attempt",
        "a check fails during a retry",
    ];
    for kind in [&outcomes[..], &states, &checks].concat() {
        assert!(seen.contains(kind), "no seed produced `{kind}`");
    }
}
