//! `TestLock` under paused time, which also makes the timing of the recipes exact.

use std::cell::Cell;
use std::sync::OnceLock;
use std::time::Duration;

use lockkit::testing::TestLock;
use lockkit::{DistributedLock, Error, JobOutcome, Key, LockExt, LossReason, Request};
use tokio::time::{Instant, advance, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

async fn run_job(lock: &TestLock) -> lockkit::Result<JobOutcome<()>> {
    lock.once_per("job", DAY, |_| async { Ok(()) }).await
}

#[tokio::test(start_paused = true)]
async fn only_a_failed_resume_mentions_a_ticket() {
    let lock = TestLock::new();
    let ticket = lock.acquire("k").await.unwrap().detach().await.unwrap();
    let guard = lock.resume(&ticket).await.unwrap();
    let stale = lock.resume(&ticket).await.unwrap_err();
    assert!(stale.to_string().contains("its ticket has expired or was already used"), "{stale}");

    lock.force_release("k", lockkit::Which::Whoever).await.unwrap();
    let lost = guard.lost().await.to_string();
    assert!(lost.contains("released by force") && !lost.contains("ticket"), "{lost}");
}

#[tokio::test(start_paused = true)]
async fn jobs_hand_over_without_delay() {
    let lock = TestLock::new();
    for other in [lock.clone(), lock.another_client()].iter().cycle().take(200) {
        let start = Instant::now();
        let jobs = async {
            tokio::try_join!(lock.with("k", |_| sleep(SECOND)), other.with("k", |_| sleep(SECOND)))
        };
        timeout(60 * SECOND, jobs).await.unwrap().unwrap();
        assert!((2 * SECOND..SECOND * 22 / 10).contains(&start.elapsed()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn leases_and_timeouts_follow_paused_time() {
    let lock = TestLock::new();
    let guard = lock.acquire("k").await.unwrap();
    sleep(DAY).await;
    assert!(guard.is_held());

    let start = Instant::now();
    assert!(lock.another_client().all(["a", "k"]).await.unwrap_err().is_not_acquired());
    assert_eq!(start.elapsed(), 5 * SECOND);

    advance(31 * SECOND).await;
    assert!(!guard.is_held());
    assert!(lock.close(SECOND).await);
}

#[tokio::test(start_paused = true)]
async fn an_expiry_is_immediate_and_wakes_a_waiter() {
    let lock = TestLock::new();
    let guard = lock.another_client().acquire("k").await.unwrap();
    let waiter = tokio::spawn(lock.acquire("k"));
    sleep(SECOND).await;

    let start = Instant::now();
    assert!(lock.expire("k") && !lock.expire("other"));
    assert!(matches!(guard.loss().unwrap().reason, LossReason::Expired { .. }));
    assert!(waiter.await.unwrap().unwrap().fence() > guard.fence());
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn an_outage_fails_requests_and_expires_held_locks() {
    let lock = TestLock::new();
    let guard = lock.acquire("k").await.unwrap();
    let start = Instant::now();
    lock.set_available(false);
    assert!(matches!(lock.ping().await, Err(Error::Unavailable(_))));
    assert!(matches!(guard.extend().await, Err(Error::Unavailable(_))));
    assert!(matches!(run_job(&lock).await, Err(Error::Unavailable(_))));
    guard.lost().await;
    assert_eq!(start.elapsed(), Duration::from_secs(27));

    lock.set_available(true);
    assert!(lock.acquire("k").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_leader_campaigns_again_and_is_observed() {
    let lock = TestLock::new();
    let start = Instant::now();
    let terms = Cell::new(0);
    let leading = lock.lead("k", |_| std::future::pending::<()>());
    let depose = async {
        let mut observer = lock.observe(Key::new("k").unwrap());
        while terms.get() < 3 {
            if observer.next().await.unwrap().is_some() && lock.expire("k") {
                terms.set(terms.get() + 1);
            }
        }
    };
    tokio::select! {
        result = leading => panic!("{result:?}"),
        () = depose => assert!(start.elapsed() < 10 * SECOND),
    }
}

#[tokio::test(start_paused = true)]
async fn a_daily_job_that_is_polled_for_a_year_does_not_drift() {
    let lock = TestLock::new();
    let start = Instant::now();
    let mut runs = Vec::new();
    while start.elapsed() < 364 * DAY {
        if run_job(&lock).await.unwrap() == JobOutcome::Ran(()) {
            runs.push(start.elapsed());
        }
        sleep(50 * 60 * SECOND).await;
    }
    assert_eq!(runs.len(), 365);
    assert!(runs[364].abs_diff(364 * DAY - DAY / 10) < 50 * 60 * SECOND);
    assert_eq!(lock.administer().list_watermarks("").await.unwrap().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_failed_job_is_due_again() {
    let lock = TestLock::new();
    let failed =
        lock.once_per("job", DAY, |_| async { Err::<(), _>(Error::unavailable("failed")) });
    assert!(failed.await.is_err());
    assert_eq!(run_job(&lock).await.unwrap(), JobOutcome::Ran(()), "the retry was skipped");
}

#[tokio::test(start_paused = true)]
async fn recording_a_success_is_retried_for_one_ttl() {
    for (outage, is_recorded) in [(10 * SECOND, true), (40 * SECOND, false)] {
        let lock = TestLock::new();
        let job = lock.once_per("job", DAY, |_| async {
            lock.set_available(false);
            Ok::<_, Error>(())
        });
        let (result, ()) = tokio::join!(job, async {
            sleep(outage).await;
            lock.set_available(true);
        });
        match result {
            Ok(outcome) => assert!(is_recorded && outcome == JobOutcome::Ran(())),
            Err(error) => assert!(!is_recorded && error.to_string().contains("may run again")),
        }
        assert_eq!(run_job(&lock).await.unwrap() != JobOutcome::Ran(()), is_recorded);
    }
}

#[tokio::test(start_paused = true)]
async fn the_default_timeout_of_a_fill_outlasts_a_crashed_filler() {
    let lock = TestLock::new();
    let cache = OnceLock::new();
    let crashed = lock.another_client().acquire(Request::new("k").renew(false)).await.unwrap();
    let fill = |_| async { Ok(*cache.get_or_init(|| 7)) };
    let get = || lock.single_flight("k", || async { Ok::<_, Error>(cache.get().copied()) }, fill);
    assert_eq!(tokio::try_join!(get(), get()).unwrap(), (7, 7));
    assert!(!crashed.is_held());
}

#[tokio::test(start_paused = true)]
async fn every_waiter_for_a_fill_reports_an_outage_as_unavailable() {
    let lock = TestLock::new();
    lock.set_available(false);
    let get = || lock.single_flight("k", || async { Ok::<_, Error>(None) }, |_| async { Ok(7) });
    let results: [_; 3] = tokio::join!(get(), get(), get()).into();
    assert_eq!(results.map(|result| result.unwrap_err().reason()), ["unavailable"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_lookup_hangs_does_not_block_the_others() {
    let lock = TestLock::new();
    let cache = OnceLock::new();
    let filler = lock.another_client().acquire("k").await.unwrap();
    let mut lookups = 0;
    let hangs_the_second_time = || {
        lookups += 1;
        let time = if lookups == 1 { Duration::ZERO } else { DAY };
        async move {
            sleep(time).await;
            Ok::<_, Error>(None)
        }
    };
    let other = async {
        sleep(SECOND).await;
        lock.single_flight(
            "k",
            || async { Ok::<_, Error>(cache.get().copied()) },
            |_| async { Ok(0) },
        )
        .await
    };
    let fill = async {
        sleep(2 * SECOND).await;
        cache.set(7).unwrap();
        filler.release().await.unwrap();
    };
    tokio::select! {
        _ = lock.single_flight("k", hangs_the_second_time, |_| async { Ok(0) }) => unreachable!(),
        (value, ()) = async { tokio::join!(timeout(5 * SECOND, other), fill) } => {
            assert_eq!(value.unwrap().unwrap(), 7);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_detach_releases_the_lock() {
    let lock = TestLock::new();
    let guard = lock.acquire(Request::new("k").ttl(DAY)).await.unwrap();
    lock.set_available(false);
    assert!(matches!(guard.detach().await, Err(Error::Unavailable(_))));
    lock.set_available(true);
    assert!(lock.another_client().acquire("k").await.is_ok());
}

#[cfg(feature = "blocking")]
#[test]
fn outside_a_runtime_it_serves_blocking_code() {
    let lock = TestLock::new();
    let blocking = lockkit::blocking::Lock::new(std::sync::Arc::new(lock.clone()));
    assert!(blocking.with("k", |_| lock.expire("k")).unwrap_err().is_lost());
}
