//! Concurrent `try_acquire` calls whose requests interleave in the store.
//!
//! These cases check only safety. Any call may be refused or fail, and a race may have no winner,
//! as when Redlock's votes are split. Delays affect which interleavings occur, but not the result.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::support::Mutex;
use lockkit_core::{Guard, LockExt, Mode, Request};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cases::case::case_group;
use crate::fixture::check::{assert_safe, join, must_acquire, release};
use crate::fixture::context::{Client, Test, close};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "races";
    simultaneous_tries_admit_no_extra_holder safety;
    tokens_increase_across_repeated_tries [Fenced] safety;
    try_is_safe_when_overtaken_at_any_request [Network] safety;
}

/// The most requests that a delayed call may send before it is overtaken.
const MAX_FORWARDED: usize = 8;

/// How long a rival gets to overtake. The delayed call may be blocking it in the store.
const OVERTAKE_WAIT: Duration = Duration::from_millis(100);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the pairs of conflicting modes that the backend supports.
fn conflicting_pairs(t: &Test) -> Vec<[Mode; 2]> {
    let mut pairs = vec![[Mode::Exclusive; 2]];
    if t.capabilities().shared {
        pairs.extend([[Mode::Shared, Mode::Exclusive], [Mode::Exclusive, Mode::Shared]]);
    }
    if t.capabilities().permits {
        pairs.push([Mode::Permit { limit: NonZeroU32::new(2).expect("zero limit") }; 2]);
    }
    pairs
}

/// The grants of a contested key, in the order in which the callers received them. Only readers
/// may overlap, because a race for permits is for the last one.
#[derive(Default)]
struct Grants {
    holders: Vec<Mode>,
    highest_token: Option<u64>,
    /// Concurrent readers receive their grants in any order, so a reader's fencing token need only
    /// exceed this one.
    highest_unshared_token: Option<u64>,
}

impl Grants {
    fn add(&mut self, guard: &Guard) {
        let mode = guard.mode();
        let holders = &self.holders;
        let is_reader = mode == Mode::Shared;
        assert_safe!(
            holders.iter().all(|holder| is_reader && *holder == Mode::Shared),
            "too many holders: a racing try ({mode}) was granted while others held {holders:?}"
        );
        self.holders.push(mode);

        let Some(token) = guard.fence() else { return };
        let previous = if is_reader { self.highest_unshared_token } else { self.highest_token };
        assert_safe!(
            previous < Some(token),
            "fencing token out of order: a racing try ({mode}) got {token} after {previous:?}"
        );
        self.highest_token = self.highest_token.max(Some(token));
        if !is_reader {
            self.highest_unshared_token = Some(token);
        }
    }
}

/// A key that clients race for. Checks exclusion and fencing token order at each grant.
struct Race {
    request: Request,
    /// The racers alternate between these modes.
    modes: [Mode; 2],
    /// In a race for a permit, all permits but the last.
    other_permits: Vec<Guard>,
    grants: Mutex<Grants>,
}

impl Race {
    /// Creates a race for a new key. `client` holds the permits that are not contested.
    async fn start(t: &Test, client: &Client, modes: [Mode; 2]) -> Arc<Self> {
        let request = t.patient_request(&t.key("a"));
        let mut other_permits = Vec::new();
        if let Mode::Permit { limit } = modes[0] {
            for _ in 1..limit.get() {
                other_permits.push(must_acquire(&**client, request.clone().permit(limit)).await);
            }
        }
        Arc::new(Self { request, modes, other_permits, grants: Mutex::default() })
    }

    /// Tries to acquire the key in the mode of the racer with this index. A transient error counts
    /// as a refusal.
    async fn try_acquire(self: Arc<Self>, client: Client, index: usize) -> Option<Guard> {
        let request = self.request.clone().mode(self.modes[index % 2]);
        let guard = match client.try_acquire(request).await {
            Ok(guard) => guard?,
            Err(e) if e.is_retryable() => return None,
            Err(e) => panic!("a racing try failed: {e}"),
        };
        self.grants.lock().add(&guard);
        Some(guard)
    }

    /// Like [`try_acquire`](Self::try_acquire), but releases the key at once.
    async fn try_and_release(self: Arc<Self>, client: Client, index: usize) {
        if let Some(guard) = Arc::clone(&self).try_acquire(client, index).await {
            self.release(guard).await;
        }
    }

    async fn release(&self, guard: Guard) {
        // Remove the holder first, because the next grant can arrive before the release returns.
        // All holders have the same mode.
        self.grants.lock().holders.pop();
        release(&guard).await;
    }

    async fn finish(&self) {
        for permit in &self.other_permits {
            release(permit).await;
        }
    }
}

/// The first round races for a key that the store has never seen, except for permits.
async fn simultaneous_tries_admit_no_extra_holder(t: Test) {
    let clients = t.warm_clients(6, t.long_ttl()).await;
    for modes in conflicting_pairs(&t) {
        let race = Race::start(&t, &clients[0], modes).await;
        for _ in 0..5 {
            let mut tries = JoinSet::new();
            for (index, client) in clients.iter().enumerate() {
                tries.spawn(Arc::clone(&race).try_acquire(Arc::clone(client), index));
            }
            for guard in tries.join_all().await.into_iter().flatten() {
                race.release(guard).await;
            }
        }
        race.finish().await;
    }
}

/// Tries race with releases as well as with each other, so a request that waits inside the store
/// can be overtaken by a whole claim. No client can force that order, so this case only samples.
async fn tokens_increase_across_repeated_tries(t: Test) {
    const MAX_TRIES: usize = 75;
    const MAX_DURATION: Duration = Duration::from_millis(400);

    let clients = t.warm_clients(4, t.long_ttl()).await;
    for modes in conflicting_pairs(&t) {
        let race = Race::start(&t, &clients[0], modes).await;
        let start = Instant::now();
        let mut racers = JoinSet::new();
        for (index, client) in clients.iter().enumerate() {
            let race = Arc::clone(&race);
            let client = Arc::clone(client);
            racers.spawn(async move {
                for _ in 0..MAX_TRIES {
                    Arc::clone(&race).try_and_release(Arc::clone(&client), index).await;
                    if start.elapsed() > MAX_DURATION {
                        break;
                    }
                }
            });
        }
        racers.join_all().await;
        race.finish().await;
    }
}

/// The proxy holds each request of a call in turn, while a rival tries to acquire. If the rival
/// keeps the key, the delayed call must be refused. If the rival releases it, the delayed call may
/// be granted, but only with a higher fencing token.
async fn try_is_safe_when_overtaken_at_any_request(t: Test) {
    let rival = t.warm_client(t.long_ttl()).await;
    let (client, network) = t.proxied_client().await;
    t.warm_up(&client, t.long_ttl()).await;
    for modes in conflicting_pairs(&t) {
        let race = Race::start(&t, &rival, modes).await;
        let runs =
            (0..=MAX_FORWARDED).flat_map(|forwarded| [(forwarded, true), (forwarded, false)]);
        for (forwarded, rival_keeps_key) in runs {
            network.hold_requests();
            let delayed = tokio::spawn(Arc::clone(&race).try_acquire(Arc::clone(&client), 0));
            let is_delayed = network.advance(&delayed, forwarded).await;

            let rival_race = Arc::clone(&race);
            let rival = Arc::clone(&rival);
            let overtaking = tokio::spawn(async move {
                if rival_keeps_key {
                    return rival_race.try_acquire(rival, 1).await;
                }
                rival_race.try_and_release(rival, 1).await;
                None
            });
            let start = Instant::now();
            while !overtaking.is_finished() && start.elapsed() < OVERTAKE_WAIT {
                sleep(POLL_INTERVAL).await;
            }

            network.pass_requests();
            let guards = [join(delayed).await, join(overtaking).await];
            for guard in guards.into_iter().flatten() {
                race.release(guard).await;
            }
            if !is_delayed {
                break;
            }
        }
        race.finish().await;
    }
    // Close while the proxies still exist, so that the client can end its session.
    assert_unless_starved!(close(&client).await, "the delayed client did not close");
}
