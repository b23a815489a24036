//! The event stream reports each occurrence exactly once.

use std::collections::BTreeMap;
use std::time::Duration;

use lockkit_core::{DistributedLock, Event, EventKind, Events, LockExt, Which};
use tokio::time::Instant;

use crate::cases::case::case_group;
use crate::faulty::{Fault, Op};
use crate::fixture::check::{expect_not_acquired, must_acquire, release, sleep_until, timed};
use crate::fixture::context::{Test, WAIT_LIMIT, close};
use crate::fixture::eventually::eventually;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "events";
    acquire_and_release_are_one_event_each(modes) engine;
    refusal_is_one_event engine;
    wait_begins_once_and_ends_once engine;
    cancelled_wait_is_one_event engine;
    loss_is_one_event [Expires] engine;
    forced_release_is_one_loss [ForcedRelease] engine;
    reentry_has_its_own_event engine;
    renewals_are_reported engine;
    failed_renewals_are_reported [Expires] engine;
    outage_and_recovery_are_one_event_each engine;
    gauges_return_to_zero [Expires] engine;
}

/// Drains `events` and counts those for `key` by kind.
fn drain_and_count(events: &mut Events, key: &str) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    while let Some(event) = events.try_recv() {
        if event.claim.as_ref().is_some_and(|claim| claim.key.as_str() == key) {
            *counts.entry(kind_name(&event)).or_default() += 1;
        }
    }
    assert_eq!(events.missed(), 0, "the stream lost events");
    counts
}

fn kind_name(event: &Event) -> &'static str {
    match event.kind {
        EventKind::Waiting => "waiting",
        EventKind::Acquired { .. } => "acquired",
        EventKind::Reentered { .. } => "reentered",
        EventKind::AcquireFailed { .. } => "failed",
        EventKind::AcquireCancelled { .. } => "cancelled",
        EventKind::Renewed => "renewed",
        EventKind::RenewalFailed { .. } => "renewal failed",
        EventKind::Released { .. } => "released",
        EventKind::ReleaseFailed { .. } => "release failed",
        EventKind::ReleaseMismatch { .. } => "mismatch",
        EventKind::Lost { .. } => "lost",
        EventKind::Unavailable => "unavailable",
        EventKind::Available { .. } => "available",
        _ => "other",
    }
}

fn assert_events(events: &mut Events, key: &str, expected: &[(&'static str, usize)]) {
    let expected: BTreeMap<_, _> = expected.iter().copied().collect();
    assert_eq!(drain_and_count(events, key), expected);
}

/// How long a caller polls its own acquire attempt before the background runtime takes it over. A
/// slower response emits a `Waiting` event even if the key is free.
const INLINE_LIMIT: Duration = Duration::from_millis(50);

/// Like [`assert_events`], but allows up to `slow` `Waiting` events, one per slow response.
fn assert_events_allowing_waits(
    events: &mut Events,
    key: &str,
    expected: &[(&'static str, usize)],
    slow: usize,
) {
    let expected: BTreeMap<_, _> = expected.iter().copied().collect();
    let mut counts = drain_and_count(events, key);
    let waited = counts.remove("waiting").unwrap_or(0);
    assert!(waited <= slow, "{waited} `Waiting` events for {slow} slow responses");
    assert_eq!(counts, expected);
}

async fn acquire_and_release_are_one_event_each(t: Test, mode: lockkit_core::Mode) {
    let key = t.key("a");
    let client = t.warm_client(t.long_ttl()).await;
    let mut events = client.core().events();
    let mut slow = 0;
    for round in 0..6 {
        let request = t.request_with_mode(&key, mode).ttl(t.long_ttl());
        let (took, guard) = timed(must_acquire(&*client, request)).await;
        slow += usize::from(took >= INLINE_LIMIT);
        if round < 5 {
            release(&guard).await;
            release(&guard).await;
        }
        drop(guard);
    }
    assert!(close(&client).await);
    assert_events_allowing_waits(&mut events, &key, &[("acquired", 6), ("released", 6)], slow);
}

async fn refusal_is_one_event(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.normal_ttl()).await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let mut events = b.core().events();
    let (took, tried) = timed(b.try_acquire(t.request(&key))).await;
    assert!(tried.expect("try_acquire failed").is_none());
    assert_events_allowing_waits(
        &mut events,
        &key,
        &[("failed", 1)],
        usize::from(took >= INLINE_LIMIT),
    );
    let wait = Duration::from_millis(400);
    expect_not_acquired(b.acquire(t.request(&key).timeout(wait)).await, "an acquire of a held key");
    assert!(close(&b).await);
    assert_events(&mut events, &key, &[("failed", 1), ("waiting", 1)]);
    release(&guard).await;
}

async fn wait_begins_once_and_ends_once(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let mut events = b.core().events();
    let waiting = b.acquire(t.short_request(&key).ttl(t.long_ttl()));
    let hold = async {
        tokio::time::sleep(t.short_ttl()).await;
        release(&guard).await;
    };
    let (next, ()) = tokio::join!(waiting, hold);
    release(&next.expect("acquire failed")).await;
    assert_events(&mut events, &key, &[("waiting", 1), ("acquired", 1), ("released", 1)]);
}

async fn cancelled_wait_is_one_event(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let mut events = b.core().events();
    for _ in 0..3 {
        let mut progress = b.core().events();
        let has_waited = async {
            // The acquire may first wait for the release of the one before it, which emits no event.
            while progress.recv().await.is_some_and(|event| kind_name(&event) != "waiting") {}
            tokio::time::sleep(Duration::from_millis(300)).await;
        };
        tokio::select! {
            result = b.acquire(t.request(&key).timeout(WAIT_LIMIT)) => panic!("the wait ended: {result:?}"),
            () = has_waited => {}
        }
    }
    // An acquire that is never polled emits no event.
    drop(b.acquire(t.request(&key)));
    assert!(close(&b).await);
    assert_events(&mut events, &key, &[("waiting", 3), ("cancelled", 3)]);
    release(&guard).await;
}

async fn loss_is_one_event(t: Test) {
    let key = t.key("a");
    let client = t.warm_client(t.short_ttl()).await;
    let mut events = client.core().events();
    let (took, guard) = timed(must_acquire(&*client, t.short_request(&key).renew(false))).await;
    sleep_until(guard.deadline().expect("the claim is not held")).await;
    for _ in 0..3 {
        assert!(!guard.is_held() && guard.release().await.is_err());
        guard.lost().await;
    }
    drop(guard);
    assert!(close(&client).await);
    let slow = usize::from(took >= INLINE_LIMIT);
    assert_events_allowing_waits(&mut events, &key, &[("acquired", 1), ("lost", 1)], slow);
}

async fn forced_release_is_one_loss(t: Test) {
    let key = t.key("a");
    let a = t.warm_client(t.normal_ttl()).await;
    let b = t.client().await;
    let mut events = a.core().events();
    let (took, guard) = timed(must_acquire(&*a, t.request(&key))).await;
    b.force_release(guard.key(), Which::Whoever).await.expect("force_release failed");
    guard.lost().await;
    drop(guard);
    assert!(close(&a).await);
    let slow = usize::from(took >= INLINE_LIMIT);
    assert_events_allowing_waits(&mut events, &key, &[("acquired", 1), ("lost", 1)], slow);
}

async fn reentry_has_its_own_event(t: Test) {
    let key = t.key("a");
    let client = t.warm_client(t.long_ttl()).await;
    let mut events = client.core().events();
    let request = || t.request(&key).ttl(t.long_ttl()).owner("job-7");
    let (took, first) = timed(must_acquire(&*client, request())).await;
    let second = must_acquire(&*client, request()).await;
    release(&first).await;
    release(&second).await;
    let expected = [("acquired", 1), ("reentered", 1), ("released", 1)];
    assert_events_allowing_waits(&mut events, &key, &expected, usize::from(took >= INLINE_LIMIT));
}

async fn renewals_are_reported(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut events = client.core().events();
    let start = Instant::now();
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    tokio::time::sleep(t.short_ttl() * 3).await;
    release(&guard).await;
    let renewed = drain_and_count(&mut events, &key)["renewed"];
    // Aligning a renewal to its slot makes it up to TTL/96 early.
    let took = start.elapsed();
    let most = took.as_micros() / (t.short_ttl() / 3 - t.short_ttl() / 96).as_micros();
    assert!(
        (5..=most).contains(&(renewed as u128)),
        "{renewed} renewals in {took:?}, expected one every TTL/3"
    );
}

async fn failed_renewals_are_reported(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let mut events = client.core().events();
    let guard = must_acquire(&*client, t.request(&key)).await;
    client.every(Op::Renew, Fault::Refuse);
    guard.lost().await;
    assert!(client.close(WAIT_LIMIT).await);
    let counts = drain_and_count(&mut events, &key);
    let failed = counts.get("renewal failed").copied().unwrap_or(0);
    assert!(failed >= 2 && counts.get("lost") == Some(&1), "{counts:?}");
}

async fn outage_and_recovery_are_one_event_each(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let mut events = client.core().events();
    client.all(&Fault::Refuse);
    for _ in 0..3 {
        let refusal =
            client.acquire(t.short_request(&key).timeout(Duration::from_millis(100))).await;
        assert!(refusal.is_err());
    }
    client.all(&Fault::None);
    eventually(Duration::from_secs(5), "cleanup finishes", || client.core().cleaning_up() == 0)
        .await;
    release(&must_acquire(&*client, t.short_request(&key)).await).await;
    let mut unavailable = 0;
    let mut available = 0;
    while let Some(event) = events.try_recv() {
        unavailable += usize::from(matches!(event.kind, EventKind::Unavailable));
        available += usize::from(matches!(event.kind, EventKind::Available { .. }));
    }
    assert_eq!(
        (unavailable, available),
        (1, 1),
        "expected one event each for the outage and the recovery"
    );
}

/// Derives gauges of held and waiting claims from the events, as a metrics exporter does.
async fn gauges_return_to_zero(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let other = t.client().await;
    let mut events = client.core().events();
    release(&must_acquire(&*client, t.short_request(&key)).await).await;
    drop(must_acquire(&*client, t.short_request(&key)).await);
    must_acquire(&*client, t.short_request(&key).renew(false)).await.lost().await;
    let guard = must_acquire(&*other, t.request(&key)).await;
    let wait =
        |millis| client.acquire(t.short_request(&key).timeout(Duration::from_millis(millis)));
    let result = wait(60).await;
    expect_not_acquired(
        result,
        &format!("a rival's acquire (the holder's loss(): {:?})", guard.loss()),
    );
    let _ = tokio::time::timeout(Duration::from_millis(60), wait(10_000)).await;
    release(&guard).await;
    let request = t.short_request(&key);
    let task_client = client.clone();
    let panicked = tokio::spawn(async move {
        let _guard = must_acquire(&*task_client, request).await;
        std::panic::resume_unwind(Box::new("deliberate panic"));
    });
    assert!(panicked.await.is_err());
    assert!(close(&client).await);
    let mut held = 0;
    let mut waits = BTreeMap::new();
    while let Some(event) = events.try_recv() {
        let Some(claim) = &event.claim else { continue };
        match kind_name(&event) {
            "acquired" => held += 1,
            "released" | "lost" => held -= 1,
            _ => {}
        }
        match kind_name(&event) {
            "waiting" => *waits.entry(claim.token).or_insert(0) += 1,
            "acquired" | "failed" | "cancelled" => {
                waits.entry(claim.token).and_modify(|waiting| *waiting -= 1);
            }
            _ => {}
        }
    }
    assert_eq!(held, 0, "the gauge of held claims is not zero");
    assert!(
        waits.values().all(|waiting| *waiting == 0),
        "the gauge of waiters is not zero: {waits:?}"
    );
    assert_eq!(client.core().waiting(), 0);
}
