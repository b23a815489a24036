//! The admission policy as claims see it. Its own simulation covers the size of the window.

use std::sync::{Arc, mpsc};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit_core::testing::TestLock;
use lockkit_core::{
    Admin, AdminOps, Claim, Contender, Core, Deadline, DistributedLock, Error, EventKind, Guard,
    JobOutcome, Key, LockExt, Priority, Request, Result, Stage,
};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::{Fixture, LIMIT, MS, fixture};

const FIRST: Op = Op::Attempt(Stage::First);

/// More than a client sends before it has had a response.
const MANY: usize = 400;

/// Starts acquires of `MANY` keys, whose attempts get no response.
async fn saturate(fixture: &Fixture) -> JoinSet<Result<Guard>> {
    fixture.faulty.every(FIRST, Fault::Hold);
    let mut callers = JoinSet::new();
    for n in 0..MANY {
        callers.spawn(fixture.faulty.acquire(Request::new(n.to_string()).op_timeout(MS(8000))));
    }
    sleep(MS(1)).await;
    callers
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_not_sent_names_the_cause_and_needs_no_release() {
    let fixture = fixture();
    let client = &fixture.faulty;
    let mut events = client.core().events();
    let callers = saturate(&fixture).await;
    let error = client.acquire(Request::new("late").timeout(MS(20))).await.unwrap_err();
    assert_eq!(error.reason(), "unavailable");
    assert!(error.is_retryable() && error.to_string().contains("cannot keep up"), "{error}");
    assert!(client.log().iter().all(|request| request.key.as_str() != "late"));

    sleep(MS(300)).await;
    client.every(FIRST, Fault::None);
    client.unblock();
    assert!(callers.join_all().await.iter().all(Result::is_ok));
    sleep(MS(1000)).await;
    let reports = std::iter::from_fn(|| events.try_recv()).filter_map(|event| match event.kind {
        EventKind::Backlog { queued, not_sent, .. } => Some((queued, not_sent)),
        _ => None,
    });
    let reports: Vec<_> = reports.collect();
    assert!(reports[0].0 > 100 && reports.last() == Some(&(0, 1)), "{reports:?}");
}

#[tokio::test(start_paused = true)]
async fn renewals_and_releases_do_not_wait_for_acquires() {
    let fixture = fixture();
    let guard = fixture.faulty.acquire("held").await.unwrap();
    let _callers = saturate(&fixture).await;
    let before = fixture.elapsed();
    guard.extend().await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(fixture.elapsed(), before);
}

/// A client whose watermark requests pass the admission policy, as those of a remote store do.
#[derive(Debug)]
struct JobClient {
    claims: Arc<Faulty>,
    records: Arc<Records>,
}

impl DistributedLock for JobClient {
    fn core(&self) -> &Core {
        self.claims.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.claims.contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.records).into_admin(self.core()))
    }
}

#[derive(Debug)]
struct Records(TestLock);

impl AdminOps for Records {
    async fn ping(&self, _: Deadline) -> Result<()> {
        Ok(())
    }

    async fn watermark(&self, name: &Key, _: Deadline) -> Result<u64> {
        self.0.administer().watermark(name).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        if deadline.priority() != Priority::Release {
            return Err(Error::configuration("the backend would queue the write with acquires"));
        }
        self.0.administer().raise_watermark(name, value).await
    }
}

/// Stops the paused clock until the result is dropped, or for `LIMIT` of real time. It would otherwise
/// advance during a watermark request, which runs on the background runtime.
fn stop_clock() -> mpsc::Sender<()> {
    let (sender, dropped) = mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv_timeout(LIMIT));
    sender
}

#[tokio::test(start_paused = true)]
async fn the_record_of_a_job_does_not_wait_for_acquires() {
    let fixture = fixture();
    let records = Arc::new(Records(fixture.other.another_client()));
    let client = JobClient { claims: Arc::clone(&fixture.faulty), records };
    let stopped = stop_clock();
    let job = |_guard| async {
        drop(stopped);
        let callers = saturate(&fixture).await;
        Ok::<_, Error>((fixture.elapsed(), callers, stop_clock()))
    };

    let outcome = client.once_per("job", MS(3_600_000), job).await;
    let Ok(JobOutcome::Ran((ended, ..))) = outcome else {
        panic!("the job's record has no priority: {outcome:?}");
    };
    assert_eq!(fixture.elapsed(), ended, "the job's record has no priority");
}

#[tokio::test(start_paused = true)]
async fn the_waiters_of_a_key_keep_their_order() {
    let fixture = fixture();
    let client = &fixture.faulty;
    let _callers = saturate(&fixture).await;
    let mut waiters = JoinSet::new();
    for n in 0..5 {
        let acquire = client.acquire("contended");
        waiters.spawn(async move { (acquire.await.unwrap().fence(), n) });
        sleep(MS(1)).await;
    }
    client.every(FIRST, Fault::None);
    client.unblock();
    let mut grants = waiters.join_all().await;
    grants.sort_unstable();
    assert_eq!(Vec::from_iter(grants.into_iter().map(|(_, n)| n)), [0, 1, 2, 3, 4]);
}

/// An SQL pool works like this: it lends its next connection to the newest request.
#[tokio::test(start_paused = true)]
async fn a_backlog_in_the_backend_does_not_block_a_request_that_can_overtake_it() {
    let fixture = fixture();
    let client = &fixture.faulty;
    let mut callers = JoinSet::new();
    for n in 1..=200 {
        client.next(FIRST, Fault::Delay(MS(n * 39)));
        let request = Request::new(n.to_string()).op_timeout(MS(8000));
        callers.spawn(client.acquire(request));
    }
    sleep(MS(3000)).await;
    let result = client.acquire(Request::new("new").timeout(MS(2000))).await;
    assert!(result.is_ok(), "the backlog blocked it: {result:?}");
}

#[tokio::test(start_paused = true)]
async fn a_moderate_load_is_never_queued() {
    let fixture = fixture();
    let mut events = fixture.faulty.core().events();
    fixture.faulty.every(FIRST, Fault::Delay(MS(1500)));
    let mut callers = JoinSet::new();
    for n in 0..200 {
        callers.spawn(fixture.faulty.acquire(n.to_string()));
    }
    assert!(callers.join_all().await.iter().all(Result::is_ok));
    assert_eq!(fixture.elapsed(), MS(1500));
    let mut kinds = std::iter::from_fn(|| events.try_recv()).map(|event| event.kind);
    assert!(!kinds.any(|kind| matches!(kind, EventKind::Backlog { .. })));
}

#[tokio::test(start_paused = true)]
async fn retries_are_a_bounded_share_of_the_requests() {
    let fixture = fixture();
    let client = &fixture.faulty;
    let retry = Op::Attempt(Stage::Wait);
    client.every(FIRST, Fault::Refuse);
    client.every(retry, Fault::Refuse);
    let mut callers = JoinSet::new();
    for n in 0..MANY {
        callers.spawn(client.acquire(n.to_string()));
    }
    sleep(MS(4000)).await;
    let reserve_and_floor = 100 + 4 * 10;
    let retries = client.count(retry);
    assert!(retries <= MANY / 5 + reserve_and_floor, "too many retries: {retries}");
    client.every(retry, Fault::None);
    assert!(callers.join_all().await.iter().all(Result::is_ok), "a retry waited after the outage");
}

/// In a cluster, the unresponsive node may be unrelated to the new key.
#[tokio::test(start_paused = true)]
async fn unacknowledged_renewals_do_not_block_acquires() {
    let fixture = fixture();
    fixture.faulty.every(Op::Renew, Fault::Hold);
    let mut guards = Vec::new();
    for n in 0..MANY {
        let request = Request::new(n.to_string()).ttl(MS(9000)).op_timeout(MS(3000));
        guards.push(fixture.faulty.acquire(request).await.unwrap());
    }
    let are_in_flight = || fixture.faulty.count(Op::Renew) == MANY;
    eventually(Strict(LIMIT), "all renewals are in flight", are_in_flight).await;
    sleep(MS(1000)).await;
    assert!(fixture.faulty.try_acquire("new").await.unwrap().is_some());
    fixture.faulty.unblock();
}
