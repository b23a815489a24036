//! Several processes on one store, including paused processes and skewed wall clocks.

use std::num::NonZeroU32;
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::fencing::{FenceCheck, REDIS_SCRIPT};
use lockkit_core::{Capability, Guard, LockExt, Mode};

use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    assert_excludes, assert_safe, expect_lost, expect_not_acquired, must_acquire, must_try_acquire,
    release, within,
};
use crate::fixture::child::{Child, ChildRequest, Instruction};
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT};
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;
use crate::servers::Redis;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "processes";
    exclude_each_other [Processes];
    counter_stays_exact [Processes] heavy safety;
    concurrent_first_use [Processes] heavy;
    client_clock_skew_has_no_effect [Processes] safety faketime;
    client_clock_steps_do_not_affect_a_holder [Processes] faketime;
    paused_holder_loses_the_key [Processes] safety;
    paused_holder_that_has_waited_loses_the_key [Processes] safety;
    paused_holder_detects_loss_without_affecting_the_successor [Processes Expires];
    paused_holder_is_fenced_off [Processes Expires Fenced] safety;
    late_write_is_rejected_by_redis [Processes Fenced] safety redis_server;
    paused_waiter_does_not_block_others [Processes];
    briefly_paused_holder_keeps_its_lock [Processes];
}

/// One hour in seconds, the unit of clock offsets.
const HOUR: i64 = 3600;

/// Long enough that a waiter has escalated, for example by keeping new readers out.
const LONG_WAIT: Duration = Duration::from_millis(1500);

async fn exclude_each_other(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    child.acquire("a", t.child_request(&key)).await;
    child.assert_excludes(&*client, t.request(&key), "another process holds it").await;
    assert_eq!(child.release("a").await.detail, "ok");
    let guard = must_try_acquire(&*client, t.request(&key), "the other process released").await;
    let mut request = t.child_request(&key);
    request.timeout = Duration::from_millis(200);
    child.send(Instruction::Acquire { id: "b".into(), request }).await;
    child.wait_for("b", "failed", WAIT_LIMIT).await;
    release(&guard).await;
}

async fn counter_stays_exact(t: Test) {
    let key = t.key("a");
    let file = t.file("counter");
    std::fs::write(&file, "0").expect("failed to create the counter");
    let mut children = Vec::new();
    for _ in 0..4 {
        children.push(t.child().await);
    }
    for child in &mut children {
        for id in ["x", "y"] {
            let mut request = ChildRequest { ttl: t.normal_ttl(), ..t.child_request(&key) };
            request.timeout = Duration::from_secs(60);
            let id = id.to_owned();
            let file = file.clone();
            child.send(Instruction::Count { id, request, file, times: 6 }).await;
        }
    }
    for child in &mut children {
        for id in ["x", "y"] {
            child.wait_for(id, "counted", Duration::from_secs(60)).await;
        }
    }
    let number = std::fs::read_to_string(&file).expect("failed to read the counter");
    // Every release succeeded, so each increment ran entirely under the lock.
    let expected = (4 * 2 * 6).to_string();
    assert_safe!(number == expected, "updates were lost: {number} of {expected}");
}

/// All processes race to initialize an unused store.
async fn concurrent_first_use(t: Test) {
    for _ in 0..2 {
        let t = t.in_fresh_namespace();
        let key = t.key("a");
        let mut children = Vec::new();
        for _ in 0..8 {
            children.push(t.child().await);
        }
        for child in &mut children {
            let id = "a".to_owned();
            let request = ChildRequest { ttl: t.normal_ttl(), ..t.child_request(&key) };
            child
                .send(Instruction::Count { id, request, file: ensure_counter_file(&t), times: 1 })
                .await;
        }
        for child in &mut children {
            child.wait_for("a", "counted", WAIT_LIMIT).await;
        }
        let number =
            std::fs::read_to_string(t.file("counter")).expect("failed to read the counter");
        assert_safe!(number == "8", "updates were lost: {number} of 8");
    }
}

fn ensure_counter_file(t: &Test) -> std::path::PathBuf {
    let file = t.file("counter");
    if !file.exists() {
        std::fs::write(&file, "0").expect("failed to create the counter");
    }
    file
}

/// Expiries and fencing tokens must come from the store's clock. The child's clock is an hour
/// ahead. If a backend used that clock, the child's claim would outlive its TTL and its fencing
/// token would exceed those of later holders.
async fn client_clock_skew_has_no_effect(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let (mut child, _clock) = t.child_with_clock(HOUR).await;
    let guard = must_acquire(&*client, t.request(&key)).await;
    let mut request = t.child_request(&key);
    request.timeout = Duration::from_millis(200);
    child.send(Instruction::Acquire { id: "early".into(), request }).await;
    if let Err(failure) = child.try_wait_for("early", "failed", WAIT_LIMIT).await {
        panic!("{failure}; the holder's loss(): {:?}", guard.loss());
    }
    assert_unless_starved!(
        guard.is_held(),
        "taken over by a process whose clock is ahead: {:?}",
        guard.loss()
    );
    release(&guard).await;
    let before = child.acquire("a", t.child_request(&key)).await;
    child.kill().await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let next = client.acquire(t.short_request(&key));
    let next = within(limit, "a killed holder's claim expires by the store's clock", next).await;
    let next = next.expect("acquire failed");
    if t.capabilities().has(Capability::Fenced) {
        assert_safe!(
            next.fence() > before.fence(),
            "the fencing token depends on the client's clock"
        );
    }
    release(&next).await;
}

/// Steps and drift of the holder's wall clock must not change how long its claim lasts.
async fn client_clock_steps_do_not_affect_a_holder(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let (mut child, clock) = t.child_with_clock(0).await;
    child.acquire("a", t.child_request(&key)).await;
    for ahead in [HOUR, -HOUR] {
        clock.set(ahead).expect("failed to set the clock");
        // Long enough for the claim to expire unless the holder renews it.
        let wait = t.short_ttl() + t.granularity() + t.max_wake_latency();
        let rival = client.acquire(t.short_request(&key).timeout(wait)).await;
        if let Ok(rival) = &rival {
            child.fail(&format!("a rival acquired after a clock step: {rival:?}")).await;
        }
        expect_not_acquired(rival, "an acquire after the holder's clock was stepped");
        assert!(child.is_held("a").await, "lost when its clock was stepped by {ahead} s");
    }
    // Drift much faster than a real clock does, for longer than the TTL.
    let time = t.short_ttl() * 2;
    tokio::task::block_in_place(|| clock.drift(0.3, time)).expect("failed to set the clock");
    assert!(child.is_held("a").await, "lost when its clock drifted");
    child
        .assert_excludes(&*client, t.short_request(&key), "held by a process whose clock drifted")
        .await;
    assert_eq!(child.release("a").await.detail, "ok");
    child.kill().await;
}

/// An unresponsive holder loses the key, whether its lease is a TTL, a session or a connection.
async fn paused_holder_loses_the_key(t: Test) {
    let (mut child, _, guard) = take_over_from_paused(&t, &t.key("a")).await;
    child.resume();
    assert_safe!(!child.is_held("a").await, "two holders: the resumed child's guard is still held");
    release(&guard).await;
}

/// A grant that ends a wait can take another path than that of a free key, and must start a lease too.
async fn paused_holder_that_has_waited_loses_the_key(t: Test) {
    let mut claims = vec![(t.key("exclusive"), Mode::Exclusive)];
    if t.capabilities().has(Capability::Shared) {
        claims.push((t.key("shared"), Mode::Shared));
    }
    if t.capabilities().has(Capability::Permits) {
        claims.push((t.key("permit"), Mode::Permit { limit: NonZeroU32::MIN }));
    }

    let client = t.client().await;
    let mut child = t.child().await;
    let mut predecessors = Vec::new();
    for (key, mode) in &claims {
        let conflicting = t.request_with_mode(key, conflicting_mode(*mode));
        predecessors.push(must_acquire(&*client, conflicting).await);
        let request = ChildRequest { mode: *mode, ..t.child_request(key) };
        child.send(Instruction::Acquire { id: mode_id(*mode).to_owned(), request }).await;
    }
    tokio::time::sleep(LONG_WAIT).await;
    join_all(predecessors.iter().map(release)).await;
    for (_, mode) in &claims {
        child.wait_for(mode_id(*mode), "acquired", WAIT_LIMIT).await;
    }

    child.pause().await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let successors = claims.iter().map(|(key, mode)| {
        must_acquire(&*client, t.request_with_mode(key, conflicting_mode(*mode)))
    });
    let successors = join_all(successors);
    let successors =
        within(limit, "a paused holder's claim expires after a wait", successors).await;

    child.resume();
    for (_, mode) in &claims {
        let is_held = child.is_held(mode_id(*mode)).await;
        assert_safe!(!is_held, "two holders: the resumed child's {mode} guard is still held");
    }
    join_all(successors.iter().map(release)).await;
}

/// The name of a child's guard in this mode.
fn mode_id(mode: Mode) -> &'static str {
    match mode {
        Mode::Exclusive => "x",
        Mode::Shared => "s",
        _ => "p",
    }
}

/// Pauses a child that holds `key`, and acquires the key. Returns the paused child, its fencing
/// token and the new guard.
async fn take_over_from_paused(t: &Test, key: &str) -> (Child, u64, Guard) {
    let client = t.client().await;
    let mut child = t.child().await;
    let granted = child.acquire("a", t.child_request(key)).await;
    child.pause().await;
    let paused = now();
    let guard = must_acquire(&*client, t.short_request(key)).await;
    let after = now().since(paused);
    let limit = t.short_ttl() + t.granularity() + SLACK;
    check_elapsed(after, limit, "the claim of a paused holder expires");
    (child, granted.fence().unwrap_or(0), guard)
}

async fn paused_holder_detects_loss_without_affecting_the_successor(t: Test) {
    let key = t.key("a");
    let other = t.client().await;
    let (mut child, _, guard) = take_over_from_paused(&t, &key).await;
    tokio::time::sleep(t.short_ttl()).await;
    child.resume();
    let resumed = now();
    assert_safe!(!child.is_held("a").await, "two holders: the resumed child's guard is still held");
    let lost = child.wait_for("a", "lost", SLACK * 2).await;
    assert_eq!(lost.detail, "expired");
    let late = lost.at.since(resumed);
    check_elapsed(late, SLACK, "a resumed holder detects its loss");
    assert_eq!(child.release("a").await.detail, "lost");
    assert_excludes([&guard], &*other, t.short_request(&key), "only a stale holder released").await;
    tokio::time::sleep(t.short_ttl()).await;
    assert!(guard.is_held(), "the resumed holder ended its successor's claim");
    assert_excludes([&guard], &*other, t.short_request(&key), "the successor still holds the key")
        .await;
    release(&guard).await;
}

/// A resource that rejects writes with a lower fencing token than it has already seen.
#[derive(Default)]
struct FencedResource {
    newest: u64,
}

impl FencedResource {
    fn write(&mut self, fence: u64) -> bool {
        let accepted = fence >= self.newest;
        self.newest = self.newest.max(fence);
        accepted
    }
}

async fn paused_holder_is_fenced_off(t: Test) {
    let key = t.key("a");
    let mut resource = FencedResource::default();
    let (child, stale, guard) = take_over_from_paused(&t, &key).await;
    assert!(
        resource.write(guard.fence().expect("no fencing token")),
        "the holder's write was refused"
    );
    child.resume();
    assert_safe!(!resource.write(stale), "the stale holder's write was accepted");
    release(&guard).await;
}

/// The successor has only read when the former holder's write arrives.
async fn late_write_is_rejected_by_redis(t: Test) {
    let resource = Redis::start().expect("failed to start Redis");
    let run = |check: &FenceCheck, command, args: &[&[u8]]| {
        let call = check.redis(command, "stock", args);
        let eval = ["EVAL", REDIS_SCRIPT, "2"].map(|word| word.as_bytes().to_vec());
        let reply = resource.command(&[&eval[..], &call.keys, &call.args].concat());
        let reply = reply.expect("the script failed");
        check.verify(reply.members()[0].number().expect("the script returned no token"))
    };
    let (child, stale, guard) = take_over_from_paused(&t, &t.key("a")).await;
    let stale = FenceCheck::from_token(guard.key().clone(), stale).expect("invalid token");
    let current = FenceCheck::new(&guard).expect("the successor has no check");
    run(&stale, "SET", &[b"before"]).expect("the first write was refused");
    run(&current, "GET", &[]).expect("the successor's read was refused");
    child.resume();
    let late = run(&stale, "SET", &[b"late"]);
    let stored = resource.command(&["GET", "stock"]).expect("GET failed").text();
    assert_safe!(stored == "before", "the late write was applied");
    expect_lost(late, "the late write");
    run(&current, "SET", &[b"after"]).expect("the successor's write was refused");
    release(&guard).await;
}

async fn paused_waiter_does_not_block_others(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut child = t.child().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    child.send(Instruction::Acquire { id: "w".into(), request: t.child_request(&key) }).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    child.pause().await;
    release(&guard).await;
    let start = now();
    let next = must_acquire(&*b, t.short_request(&key)).await;
    let after = now().since(start);
    let limit = t.short_ttl() + t.granularity() + t.max_wake_latency();
    check_elapsed(after, limit, "a paused waiter loses its queue position");
    release(&next).await;
    child.resume();
    let late = child.wait_for("w", "acquired", WAIT_LIMIT).await;
    assert!(late.at > start, "the paused waiter acquired before it was resumed");
    assert_eq!(child.release("w").await.detail, "ok");
}

async fn briefly_paused_holder_keeps_its_lock(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    let mut request = t.child_request(&key);
    request.ttl = t.short_ttl() * 3;
    child.acquire("a", request).await;
    for _ in 0..2 {
        child.pause().await;
        tokio::time::sleep(t.short_ttl() / 2).await;
        child.resume();
        tokio::time::sleep(t.short_ttl()).await;
        assert!(child.is_held("a").await, "lost after a pause of a sixth of its TTL");
    }
    child.assert_excludes(&*client, t.short_request(&key), "the holder renews its claim").await;
    assert_eq!(child.release("a").await.detail, "ok");
}
