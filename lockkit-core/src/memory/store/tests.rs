//! Checks the locking rules against random operations on one key, with a simulated clock.

use std::num::NonZeroU32;

use proptest::prelude::*;

use super::*;

const MS: fn(u64) -> Duration = Duration::from_millis;
const TTL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
enum Step {
    Attempt { client: usize, policy: WaitPolicy },
    Renew { client: usize },
    Release { client: usize },
    ForceRelease,
    AdvanceClock { ms: u64 },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let policy =
        prop_oneof![Just(WaitPolicy::NoWait), Just(WaitPolicy::Unordered), Just(WaitPolicy::Fifo)];
    let step = prop_oneof![
        6 => (0..6_usize, policy).prop_map(|(client, policy)| Step::Attempt { client, policy }),
        2 => (0..6_usize).prop_map(|client| Step::Renew { client }),
        3 => (0..6_usize).prop_map(|client| Step::Release { client }),
        1 => Just(Step::ForceRelease),
        3 => (1..150_u64).prop_map(|ms| Step::AdvanceClock { ms }),
    ];
    prop::collection::vec(step, 1..120)
}

fn claims(modes: [Mode; 6]) -> Vec<Claim> {
    let key = Key::new("k").unwrap();
    modes.map(|mode| Claim::new(key.clone(), mode, TTL)).into()
}

/// The expected expiry and fencing token of a claim that was granted.
type ExpectedLease = Option<(BootInstant, u64)>;

/// Runs `steps`. After each one, `allowed` checks the modes of the concurrent holders.
fn run_steps(claims: &[Claim], steps: &[Step], allowed: impl Fn(&[Mode]) -> bool) {
    let mut store = Store::default();
    let mut now = BootInstant::from_nanos(1);
    let mut leases: Vec<ExpectedLease> = vec![None; claims.len()];
    let mut last_fence = 0;
    for step in steps {
        match *step {
            Step::Attempt { client, policy } => {
                let result = store.attempt(&claims[client], policy, now).unwrap();
                if let AttemptResult::Granted { fence } = result {
                    let held = leases[client].filter(|(until, _)| *until > now);
                    match held {
                        Some((_, own)) => {
                            assert_eq!(own, fence, "a repeated grant changed the fencing token");
                        }
                        None => assert!(fence > last_fence, "the fencing token did not increase"),
                    }
                    last_fence = last_fence.max(fence);
                    leases[client] = Some((now + TTL, fence));
                }
            }
            Step::Renew { client } => {
                let held = leases[client].is_some_and(|(until, _)| until > now);
                assert_eq!(
                    store.extend(&claims[client], now + TTL, now),
                    held,
                    "only a held claim can be renewed"
                );
                if held && let Some((until, _)) = &mut leases[client] {
                    *until = now + TTL;
                }
            }
            Step::Release { client } => {
                let held = leases[client].take().is_some_and(|(until, _)| until > now);
                assert_eq!(
                    store.release(&claims[client], now),
                    held,
                    "only a held claim can be released"
                );
            }
            Step::ForceRelease => {
                let held = leases.iter().flatten().any(|(until, _)| *until > now);
                let key = &claims[0].key;
                assert_eq!(store.force_release(key, Which::Whoever, now), held);
                leases.fill(None);
            }
            Step::AdvanceClock { ms } => now = now + MS(ms),
        }
        let held: Vec<Mode> = leases
            .iter()
            .zip(claims)
            .filter(|(lease, _)| lease.is_some_and(|(until, _)| until > now))
            .map(|(_, claim)| claim.mode)
            .collect();
        assert!(allowed(&held), "held together: {held:?}");
    }
    // All holders and waiters eventually expire.
    assert_eq!(store.entries(now + Duration::from_hours(1)), 0);
}

fn readers_and_writers(held: &[Mode]) -> bool {
    held.len() <= 1 || held.iter().all(|mode| *mode == Mode::Shared)
}

proptest! {
    #[test]
    fn writers_exclude_all_other_holders(steps in steps()) {
        let w = Mode::Exclusive;
        let r = Mode::Shared;
        run_steps(&claims([w, w, r, r, r, w]), &steps, readers_and_writers);
    }

    #[test]
    fn permits_are_counted(steps in steps()) {
        let limit = NonZeroU32::new(2).unwrap();
        run_steps(&claims([Mode::Permit { limit }; 6]), &steps, |held| held.len() <= 2);
    }
}

#[test]
fn the_queue_is_served_in_order() {
    let claims = claims([Mode::Exclusive; 6]);
    let mut store = Store::default();
    let now = BootInstant::from_nanos(1);
    let granted = |store: &mut Store, client: usize| {
        matches!(
            store.attempt(&claims[client], WaitPolicy::Fifo, now),
            Ok(AttemptResult::Granted { .. })
        )
    };
    assert!(granted(&mut store, 0));
    assert!(!granted(&mut store, 1) && !granted(&mut store, 2));
    assert!(store.release(&claims[0], now));
    assert!(!granted(&mut store, 2), "a later waiter jumped the queue");
    assert!(!granted(&mut store, 3), "a new claim jumped the queue");
    assert!(granted(&mut store, 1));
    // A cancelled waiter does not block the queue.
    assert!(!store.release(&claims[2], now));
    assert!(store.release(&claims[1], now));
    assert!(granted(&mut store, 3));
}

#[test]
fn a_waiting_writer_holds_new_readers_back_for_two_seconds() {
    let w = Mode::Exclusive;
    let r = Mode::Shared;
    let claims = claims([r, w, r, r, r, r]);
    let mut store = Store::default();
    let now = BootInstant::from_nanos(1);
    let granted = |store: &mut Store, client: usize, policy: WaitPolicy, now: BootInstant| {
        matches!(store.attempt(&claims[client], policy, now), Ok(AttemptResult::Granted { .. }))
    };
    assert!(granted(&mut store, 0, WaitPolicy::NoWait, now));
    assert!(!granted(&mut store, 1, WaitPolicy::NoWait, now));
    assert!(granted(&mut store, 2, WaitPolicy::NoWait, now), "a failed try left an intent marker");
    assert!(!granted(&mut store, 1, WaitPolicy::Unordered, now));
    assert!(!granted(&mut store, 3, WaitPolicy::NoWait, now), "a new reader overtakes the writer");
    assert!(
        granted(&mut store, 3, WaitPolicy::NoWait, now + MS(2001)),
        "the intent marker did not expire"
    );
}

#[test]
fn incompatible_modes_are_rejected_immediately() {
    let permit = |n| Mode::Permit { limit: NonZeroU32::new(n).unwrap() };
    let claims =
        claims([permit(2), permit(3), Mode::Exclusive, Mode::Shared, permit(2), permit(2)]);
    let mut store = Store::default();
    let now = BootInstant::from_nanos(1);
    assert!(store.attempt(&claims[0], WaitPolicy::NoWait, now).is_ok());
    for other in &claims[1..4] {
        let error = store.attempt(other, WaitPolicy::Fifo, now).unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{error}");
    }
    assert!(store.attempt(&claims[4], WaitPolicy::NoWait, now).is_ok());
}
