//! Claims on one key with different TTLs: a short-lived claim never shortens another claim's lease.

use std::num::NonZeroU32;
use std::time::Duration;

use lockkit_core::{Contender, Deadline, Key, Mode, Released, Renewal, Request, Stage, Which};

use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{assert_busy, must_acquire, release};
use crate::fixture::contender::{
    REQUEST_TIMEOUT, claim, contend, expect_busy, expect_grant, send_release,
};
use crate::fixture::context::{Client, SLACK, Test};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "mixed_ttls";
    short_reader_does_not_shorten_another [Shared] safety;
    short_permit_does_not_shorten_another [Permits] safety;
    short_reentry_does_not_shorten_another [StoredReentrancy] safety;
    short_waiter_does_not_shorten_the_holder(modes);
}

/// The last operation on the short-lived claim. Each is tested on its own key, because a later
/// operation could repair the damage of an earlier one.
#[derive(Debug, Clone, Copy)]
enum Operation {
    Acquire,
    RepeatAcquire,
    Renew,
    Linger,
    Release,
    ForceRelease,
}

impl Operation {
    fn supported(t: &Test) -> Vec<Self> {
        let mut all =
            vec![Self::Acquire, Self::RepeatAcquire, Self::Renew, Self::Linger, Self::Release];
        all.extend(t.capabilities().forced_release.then_some(Self::ForceRelease));
        all
    }
}

/// A long-lived and a short-lived claim on one key. Nothing renews either in the background.
struct Pair {
    key: String,
    long: Box<dyn Contender>,
    short: Box<dyn Contender>,
    scenario: String,
}

impl Pair {
    async fn start(
        t: &Test,
        client: &Client,
        share: fn(Request) -> Request,
        operation: Operation,
        long_first: bool,
    ) -> Self {
        let key = t.key("a");
        let mut long = contend(client, share(t.request(&key).ttl(t.long_ttl())));
        let short = claim(client, share(t.request(&key).ttl(shorter_ttl(t))));
        let token = short.token;
        let mut short = client.contend(short);
        let order = if long_first { [&mut long, &mut short] } else { [&mut short, &mut long] };
        for contender in order {
            expect_grant(contender, Stage::Try).await;
        }
        match operation {
            Operation::Acquire => {}
            Operation::RepeatAcquire => drop(expect_grant(&mut short, Stage::Wait).await),
            Operation::Renew => {
                assert_extended(&mut short, "the short-lived claim ended early").await;
            }
            Operation::Linger => {
                short
                    .linger(t.short_ttl(), Deadline::after(REQUEST_TIMEOUT))
                    .await
                    .expect("request failed");
            }
            Operation::Release => {
                assert_eq_unless_starved!(send_release(&mut short).await, Released::Freed);
            }
            Operation::ForceRelease => {
                let key = Key::new(&key).expect("invalid key");
                assert_unless_starved!(
                    client.force_release(&key, Which::Token(token)).await.expect("request failed")
                );
            }
        }
        let scenario = format!("{operation:?}, long-lived claim first: {long_first}");
        Self { key, long, short, scenario }
    }
}

fn shorter_ttl(t: &Test) -> Duration {
    t.short_ttl().max(Duration::from_secs(1))
}

async fn assert_extended(contender: &mut Box<dyn Contender>, why: &str) {
    let renewal = contender.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renewal failed");
    assert_unless_starved!(matches!(renewal, Renewal::Extended(_)), "{why}: {renewal:?}");
}

/// Runs every operation in both orders, waits for the short TTL, and checks the long-lived claims.
/// `share` modifies a `Request` so that two claims can hold the key together. `rival` is the mode
/// that a competing client requests.
async fn long_claims_survive(t: &Test, share: fn(Request) -> Request, rival: Mode) {
    let client = t.warm_client(t.long_ttl()).await;
    let other = t.client().await;
    let mut pairs = Vec::new();
    for operation in Operation::supported(t) {
        for long_first in [true, false] {
            pairs.push(Pair::start(t, &client, share, operation, long_first).await);
        }
    }
    tokio::time::sleep(shorter_ttl(t) + t.granularity() + SLACK).await;
    for Pair { key, mut long, mut short, scenario } in pairs {
        let why = format!("a short-lived claim shortened another ({scenario})");
        // Release explicitly, because a claim tied to a session or connection outlives its TTL.
        send_release(&mut short).await;
        let last_permit = match rival {
            Mode::Permit { .. } => {
                Some(must_acquire(&*other, t.request_with_mode(&key, rival)).await)
            }
            _ => None,
        };
        assert_busy(&*other, t.request_with_mode(&key, rival), &why).await;
        assert_extended(&mut long, &why).await;
        assert_eq_unless_starved!(send_release(&mut long).await, Released::Freed, "{why}");
        if let Some(permit) = last_permit {
            release(&permit).await;
        }
    }
}

async fn short_reader_does_not_shorten_another(t: Test) {
    long_claims_survive(&t, Request::shared, Mode::Exclusive).await;
}

async fn short_permit_does_not_shorten_another(t: Test) {
    const TWO_PERMITS: Mode = Mode::Permit { limit: NonZeroU32::new(2).unwrap() };
    long_claims_survive(&t, |request| request.mode(TWO_PERMITS), TWO_PERMITS).await;
}

async fn short_reentry_does_not_shorten_another(t: Test) {
    long_claims_survive(&t, |request| request.owner("job-7"), Mode::Exclusive).await;
}

async fn short_waiter_does_not_shorten_the_holder(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request_with_mode(&key, mode).ttl(t.long_ttl())).await;
    let mut waiter = contend(&b, t.short_request_with_mode(&key, conflicting_mode(mode)));
    for stage in [Stage::Try, Stage::First, Stage::Wait] {
        expect_busy(&mut waiter, stage).await;
    }
    send_release(&mut waiter).await;
    tokio::time::sleep(t.short_ttl() + t.granularity() + SLACK).await;
    let why = "a short-lived waiter shortened the holder's claim";
    assert_busy(&*b, t.request_with_mode(&key, conflicting_mode(mode)), why).await;
    release(&guard).await;
}
