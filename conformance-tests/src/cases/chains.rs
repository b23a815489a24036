//! A claim that follows another one of its client starts without a request, and keeps every guarantee.
//!
//! Chains form only if holds are short compared with a round trip, so the cases delay every response.

use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use lockkit_core::support::Mutex;
use lockkit_core::{Acquire, DistributedLock, Guard, LockExt, Request, Stage};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cases::case::case_group;
use crate::faulty::{Fault, Faulty, Op};
use crate::fixture::check::{assert_excludes, assert_safe, must_acquire, release, within};
use crate::fixture::context::{Test, WAIT_LIMIT};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "chains";
    followers_exclude_each_other_and_rivals [Chains] safety;
    follower_is_an_ordinary_holder [Chains Inspection] safety;
    follower_does_not_wait_for_the_release [Chains] progress;
    ticket_ends_the_chain [Chains Detach] safety;
    cancelled_followers_leave_no_claim [Chains] progress;
}

const LATENCY: Duration = Duration::from_millis(20);
const HOLD: Duration = Duration::from_millis(20);
const TASKS: usize = 6;

/// Long enough for a follower to start, if it could.
const OBSERVATION: Duration = Duration::from_millis(300);

type Waiters = FuturesUnordered<Acquire>;

fn request(t: &Test, key: &str) -> Request {
    t.patient_request(key).ttl(t.long_ttl())
}

async fn distant_client(t: &Test) -> Arc<Faulty> {
    let client = t.faulty().await;
    for stage in [Stage::First, Stage::Wait] {
        client.every(Op::Attempt(stage), Fault::DelayAnswer(LATENCY));
    }
    client
}

/// Returns a guard whose claim has followed another, and the waiters behind it.
async fn follower(t: &Test, client: &Faulty, key: &str) -> (Guard, Waiters) {
    let mut waiters = Waiters::new();
    let search = async {
        let mut chained = client.core().chained_grants();
        loop {
            waiters.extend((waiters.len()..TASKS).map(|_| client.acquire(request(t, key))));
            let guard = waiters.next().await.expect("a waiter").expect("acquire failed");
            if client.core().chained_grants() > chained {
                return guard;
            }
            sleep(HOLD).await;
            chained = client.core().chained_grants();
        }
    };
    let guard = within(WAIT_LIMIT, "a claim follows another", search).await;
    (guard, waiters)
}

async fn assert_none_starts(waiters: &mut Waiters, why: &str) {
    let next = timeout(OBSERVATION, waiters.next()).await;
    assert_safe!(!matches!(next, Ok(Some(Ok(_)))), "{why}: {next:?}");
}

async fn assert_all_are_served(mut waiters: Waiters, mut last_fence: Option<u64>) {
    while let Some(guard) = waiters.next().await {
        let guard = guard.expect("acquire failed");
        assert_safe!(
            guard.fence() > last_fence,
            "the token is not above {last_fence:?}: {guard:?}"
        );
        last_fence = guard.fence();
        release(&guard).await;
    }
}

async fn followers_exclude_each_other_and_rivals(t: Test) {
    const FOLLOWERS: u64 = 10;
    let request = request(&t, &t.key("hot"));
    let clients = [distant_client(&t).await, distant_client(&t).await];
    // Whether the key is in use, and the latest fencing token.
    let resource = Arc::new(Mutex::new((false, None)));
    let mut tasks = JoinSet::new();
    // With equal numbers, the clients could alternate in a FIFO queue forever, and no claim would follow.
    let counts = [TASKS * 2, TASKS];
    for client in clients.iter().zip(counts).flat_map(|(client, count)| repeat_n(client, count)) {
        let client = Arc::clone(client);
        let request = request.clone();
        let resource = Arc::clone(&resource);
        tasks.spawn(async move {
            while client.core().chained_grants() < FOLLOWERS {
                let guard = must_acquire(&*client, request.clone()).await;
                let (in_use, last) =
                    std::mem::replace(&mut *resource.lock(), (true, guard.fence()));
                assert_safe!(!in_use, "two holders");
                assert_safe!(guard.fence() > last, "the token is not above {last:?}: {guard:?}");
                sleep(HOLD / 4).await;
                resource.lock().0 = false;
                release(&guard).await;
            }
        });
    }
    within(WAIT_LIMIT, "both clients form chains", tasks.join_all()).await;
}

async fn follower_is_an_ordinary_holder(t: Test) {
    let key = t.key("hot");
    let client = distant_client(&t).await;
    let rival = t.client().await;
    let (guard, mut waiters) = follower(&t, &client, &key).await;

    let shown = async {
        loop {
            let holder =
                rival.inspect(&key).await.expect("inspect failed").expect("the key is free");
            if holder.token == Some(guard.token()) {
                return holder;
            }
        }
    };
    let holder = within(WAIT_LIMIT, "the store shows the follower", shown).await;
    assert_eq!((holder.fence, holder.holders), (guard.fence(), 1));
    guard.extend().await.expect("the renewal failed");
    assert_excludes([&guard], &*rival, &key, "a follower holds the key").await;
    assert_none_starts(&mut waiters, "a waiter has started beside the holder").await;

    release(&guard).await;
    assert_all_are_served(waiters, guard.fence()).await;
}

async fn follower_does_not_wait_for_the_release(t: Test) {
    let key = t.key("hot");
    let client = distant_client(&t).await;
    let pass_on = async {
        loop {
            let (guard, mut waiters) = follower(&t, &client, &key).await;
            sleep(HOLD).await;
            client.every(Op::Release, Fault::Delay(OBSERVATION * 2));
            drop(guard);
            // The chain may have ended with this guard.
            let next = timeout(OBSERVATION, waiters.next()).await;
            client.every(Op::Release, Fault::None);
            if let Ok(Some(Ok(next))) = next {
                return next;
            }
        }
    };
    let next = within(WAIT_LIMIT, "a follower starts during the release", pass_on).await;

    sleep(OBSERVATION * 3).await;
    let why = "the release of its predecessor has removed a follower";
    assert_excludes([&next], &*t.client().await, &key, why).await;
    release(&next).await;
}

async fn ticket_ends_the_chain(t: Test) {
    let key = t.key("hot");
    let client = distant_client(&t).await;
    let other = t.client().await;
    let (guard, mut waiters) = follower(&t, &client, &key).await;
    let fence = guard.fence();
    let ticket = guard.detach().await.expect("detach failed");
    assert_none_starts(&mut waiters, "a waiter has followed a detached claim").await;

    let resumed = other.resume(&ticket).await.expect("resume failed");
    assert_eq!(resumed.fence(), fence);
    assert_none_starts(&mut waiters, "a waiter has started beside the resumed claim").await;
    release(&resumed).await;
    assert_all_are_served(waiters, fence).await;
}

async fn cancelled_followers_leave_no_claim(t: Test) {
    let key = t.key("hot");
    let client = distant_client(&t).await;
    let rival = t.client().await;
    let (guard, waiters) = follower(&t, &client, &key).await;
    drop(waiters);
    sleep(LATENCY * 4).await;
    assert_excludes([&guard], &*rival, &key, "the holder has no followers").await;

    release(&guard).await;
    let next =
        within(WAIT_LIMIT, "the key is freed", must_acquire(&*rival, request(&t, &key))).await;
    assert_safe!(next.fence() > guard.fence(), "the token is out of order: {next:?}");
    release(&next).await;
}
