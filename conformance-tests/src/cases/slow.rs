//! A store that answers every request, but only after a tenth of the TTL, costs no lock.
//!
//! The times keep the proportions of the defaults, in which such a round trip exceeds `op_timeout`.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lockkit_core::{Error, Guard, JobOutcome, Key, LockExt, Request};
use tokio::time::sleep;

use crate::cases::case::case_group;
use crate::fixture::check::{assert_busy, assert_free, must_acquire, release, within};
use crate::fixture::context::{Client, Test, WAIT_LIMIT, close};
use crate::fixture::network::Network;
use crate::fixture::timing::stretched;
use crate::servers::{Proxy, Toward};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "slow";
    holder_keeps_its_lock [Network] progress;
    holder_keeps_its_lock_if_new_connections_are_refused [Network] progress;
    holder_keeps_its_lock_with_the_largest_stop_margin [Network] progress;
    waiter_gets_the_released_key [Network] progress;
    waiter_takes_over_after_a_crash [Network Processes] progress;
    leader_keeps_its_term [Network] progress;
    job_runs_once_and_is_recorded [Network Watermarks] progress;
    pool_waiter_gets_the_released_key [Network];
    single_attempt_gets_a_free_key [Network];
    failed_tries_cost_no_held_lock [Network];
    new_client_connects_and_acquires [Network];
    holder_keeps_its_lock_with_default_settings [Network] long;
    waiter_gets_the_released_key_with_default_settings [Network] long;
}

const SCALED_TTL: Duration = Duration::from_secs(3);
const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// A connected client whose network can be slowed down.
struct SlowClient {
    client: Client,
    network: Network,
    ttl: Duration,
}

impl SlowClient {
    async fn scaled(t: &Test) -> Self {
        Self::connect(t, stretched(SCALED_TTL)).await
    }

    async fn connect(t: &Test, ttl: Duration) -> Self {
        let slow = Self::open(t, ttl).await;
        release(&must_acquire(&*slow.client, slow.request(&t.key("first"))).await).await;
        slow
    }

    async fn open(t: &Test, ttl: Duration) -> Self {
        let parameters = format!("ttl={}ms&op_timeout={}ms", ttl.as_millis(), ttl.as_millis() / 15);
        let (client, network) = t.proxied_client_with(&parameters).await;
        Self { client, network, ttl }
    }

    /// A request whose timeout covers dozens of round trips.
    fn request(&self, key: &str) -> Request {
        Request::new(key).timeout(self.ttl * 6)
    }

    fn slow_down(&self) {
        self.set_round_trip(self.ttl / 10);
    }

    fn set_round_trip(&self, round_trip: Duration) {
        self.network.each(|proxy| proxy.delay(Toward::Both, round_trip / 2));
    }

    /// Sleeps until `guard` has depended on several renewals, and asserts that it is still held.
    async fn assert_keeps(&self, guard: &Guard) {
        let lost = tokio::time::timeout(self.ttl * 3 / 2, guard.lost()).await;
        assert!(lost.is_err(), "a slow store cost the lock: {lost:?}");
    }

    /// Releases `guard` and closes the client, on a fast network.
    async fn finish(self, guard: Option<Guard>) {
        self.set_round_trip(Duration::ZERO);
        drop(guard);
        assert!(close(&self.client).await, "the client did not close");
    }
}

async fn holder_keeps_its_lock(t: Test) {
    check_holder(&t, SlowClient::scaled(&t).await).await;
}

async fn holder_keeps_its_lock_with_default_settings(t: Test) {
    check_holder(&t, SlowClient::connect(&t, DEFAULT_TTL).await).await;
}

/// A probe or a copy of an overdue request then fails, which proves nothing about the request.
async fn holder_keeps_its_lock_if_new_connections_are_refused(t: Test) {
    let slow = SlowClient::scaled(&t).await;
    let guard = must_acquire(&*slow.client, slow.request(&t.key("a"))).await;
    slow.network.each(Proxy::refuse);
    slow.slow_down();
    slow.assert_keeps(&guard).await;
    slow.network.each(|proxy| proxy.accept().expect("failed to accept connections again"));
    slow.finish(Some(guard)).await;
}

/// The grant is slow too, so part of its lease has passed when it arrives.
async fn holder_keeps_its_lock_with_the_largest_stop_margin(t: Test) {
    let slow = SlowClient::scaled(&t).await;
    slow.slow_down();
    let request = slow.request(&t.key("a")).stop_margin(t.max_stop_margin(slow.ttl));
    let guard = must_acquire(&*slow.client, request).await;
    slow.assert_keeps(&guard).await;
    slow.finish(Some(guard)).await;
}

async fn check_holder(t: &Test, slow: SlowClient) {
    let key = t.key("a");
    let other = t.client().await;
    let guard = must_acquire(&*slow.client, slow.request(&key)).await;
    slow.slow_down();
    slow.assert_keeps(&guard).await;
    assert_busy(&*other, t.request(&key), "the slow holder's key").await;

    // The release outlasts `op_timeout`, and completes in the background.
    let released = guard.release().await;
    assert!(matches!(released, Ok(()) | Err(Error::Unavailable(_))), "{released:?}");
    assert!(slow.client.close(slow.ttl * 2).await, "the slow release was not acknowledged");
    assert_free(&*other, t.request(&key), "the slow holder's key after its release").await;
    // `close` does not wait this long for the store to revoke an unused lease. If the network
    // vanished now, the client would retry until that lease expired.
    sleep(slow.ttl / 5).await;
}

async fn waiter_gets_the_released_key(t: Test) {
    check_waiter(&t, SlowClient::scaled(&t).await).await;
}

async fn waiter_gets_the_released_key_with_default_settings(t: Test) {
    check_waiter(&t, SlowClient::connect(&t, DEFAULT_TTL).await).await;
}

async fn check_waiter(t: &Test, slow: SlowClient) {
    let key = t.key("a");
    let holder = t.client().await;
    let first = must_acquire(&*holder, t.request(&key)).await;
    slow.slow_down();
    let waiter = tokio::spawn(slow.client.acquire(slow.request(&key)));
    sleep(slow.ttl / 2).await;
    release(&first).await;
    let guard = waiter.await.expect("task panicked").expect("a slow waiter missed a free key");
    assert!(guard.is_held(), "{:?}", guard.loss());
    assert!(guard.fence() > first.fence() || guard.fence().is_none());
    slow.finish(Some(guard)).await;
}

async fn waiter_takes_over_after_a_crash(t: Test) {
    let key = t.key("a");
    let slow = SlowClient::scaled(&t).await;
    let mut child = t.child().await;
    child.acquire("a", t.child_request(&key)).await;
    slow.slow_down();
    child.kill().await;
    let acquired = slow.client.acquire(slow.request(&key)).await;
    let guard = acquired.expect("a slow waiter did not take over from a crashed holder");
    slow.assert_keeps(&guard).await;
    slow.finish(Some(guard)).await;
}

async fn leader_keeps_its_term(t: Test) {
    let key = t.key("a");
    let slow = SlowClient::scaled(&t).await;
    let terms = AtomicUsize::new(0);
    slow.slow_down();
    let leading = slow.client.lead(Request::new(&key), |_term| async {
        assert_eq!(terms.fetch_add(1, Ordering::SeqCst), 0, "a slow store ended the first term");
        sleep(slow.ttl * 3 / 2).await;
    });
    let led = within(stretched(WAIT_LIMIT), "the candidate leads and resigns", leading).await;
    led.expect("lead() failed");
    slow.finish(None).await;
}

async fn job_runs_once_and_is_recorded(t: Test) {
    let key = t.key("a");
    let period = Duration::from_secs(6000);
    let other = t.client().await;
    // The first run of any job may create a table.
    let first = other.once_per(t.request(&t.key("b")), period, |_| async { Ok::<_, Error>(()) });
    assert!(matches!(first.await, Ok(JobOutcome::Ran(()))), "the first job did not run");
    let slow = SlowClient::scaled(&t).await;
    slow.slow_down();

    let job = slow.client.once_per(slow.request(&key), period, |_| async { Ok::<_, Error>(()) });
    let outcome = job.await.expect("a slow store failed the job");
    assert!(matches!(outcome, JobOutcome::Ran(())), "{outcome:?}");
    slow.finish(None).await;

    let recorded = other.last_success(&Key::new(&key).expect("invalid key")).await;
    assert!(recorded.expect("last_success() failed").is_some(), "the run was not recorded");
}

async fn pool_waiter_gets_the_released_key(t: Test) {
    let keys = [t.key("a"), t.key("b")];
    let slow = SlowClient::scaled(&t).await;
    let holder = t.client().await;
    let _kept = must_acquire(&*holder, t.request(&keys[0])).await;
    let freed = must_acquire(&*holder, t.request(&keys[1])).await;
    slow.slow_down();
    let release_later = async {
        sleep(slow.ttl / 2).await;
        release(&freed).await;
    };
    let waiter = slow.client.any(keys.each_ref().map(|key| slow.request(key)));
    let (acquired, ()) = tokio::join!(waiter, release_later);
    let guard = acquired.expect("a slow waiter missed the free key of a pool");
    assert_eq!(guard.key().as_str(), keys[1]);
    slow.finish(Some(guard)).await;
}

async fn single_attempt_gets_a_free_key(t: Test) {
    let slow = SlowClient::scaled(&t).await;
    slow.slow_down();
    let attempt = || slow.client.acquire(slow.request(&t.key("a")).attempts(NonZeroU32::MIN));
    let mut acquired = attempt().await;
    // A migration gives up an attempt rather than block the old store, until it has connections to
    // the new one and knows its latency.
    let retries = if slow.client.core().capabilities().name == "migration" { 5 } else { 0 };
    for _ in 0..retries {
        if matches!(acquired, Err(Error::Unavailable(_))) {
            acquired = attempt().await;
        }
    }
    let guard = acquired.expect("a single attempt missed a free key");
    slow.finish(Some(guard)).await;
}

/// Calls that end after `op_timeout` must not discard the connections that renewals need.
async fn failed_tries_cost_no_held_lock(t: Test) {
    let key = t.key("a");
    let slow = SlowClient::scaled(&t).await;
    let guard = must_acquire(&*slow.client, slow.request(&key)).await;
    slow.slow_down();
    let tried = Key::new(t.key("b")).expect("invalid key");
    let keep_trying = async {
        loop {
            let _ = slow.client.try_acquire(tried.as_str()).await;
            let _ = slow.client.ping().await;
            sleep(slow.ttl / 10).await;
        }
    };
    tokio::select! {
        () = slow.assert_keeps(&guard) => {}
        () = keep_trying => {}
    }
    slow.finish(Some(guard)).await;
}

/// A first connection takes up to a dozen round trips, each of which is within `op_timeout`.
async fn new_client_connects_and_acquires(t: Test) {
    let key = t.key("a");
    t.warm_client(t.normal_ttl()).await;
    let slow = SlowClient::open(&t, stretched(SCALED_TTL * 3)).await;
    slow.set_round_trip(slow.ttl / 30);
    slow.client.ping().await.expect("a new client could not reach a slow store");
    let guard = must_acquire(&*slow.client, slow.request(&key)).await;
    slow.finish(Some(guard)).await;
}
