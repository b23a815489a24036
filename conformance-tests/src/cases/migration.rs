//! What a backend provides for a migration: watermarks and `fence_offset`.

use lockkit_core::{Error, Key, LockExt, Which};

use crate::cases::case::case_group;
use crate::fixture::check::{
    assert_safe, expect_error, expect_not_acquired, must_acquire, release,
};
use crate::fixture::context::{Client, Test};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "migration";
    a_watermark_only_increases [Watermarks] safety;
    concurrent_raises_keep_the_highest_watermark [Watermarks] safety;
    a_watermark_is_not_a_lock [Watermarks] safety;
    the_offset_is_added_to_grants [Migration Fenced] safety;
    the_offset_applies_to_inspection_and_forced_release [Migration Fenced Inspection ForcedRelease] safety;
}

/// Larger than a double can hold exactly.
const OFFSET: u64 = 3_000_000_000_000_000_001;

fn name(suffix: &str) -> Key {
    Key::new(format!("mark{suffix}")).expect("invalid name")
}

async fn read(client: &Client, name: &Key) -> u64 {
    client.administer().watermark(name).await.expect("failed to read the watermark")
}

async fn raise(client: &Client, name: &Key, value: u64) {
    client.administer().raise_watermark(name, value).await.expect("failed to raise the watermark");
}

async fn a_watermark_only_increases(t: Test) {
    let writer = t.client().await;
    let reader = t.client().await;
    let mark = name("/{é} ");
    assert_eq!(read(&reader, &mark).await, 0);
    let largest = i64::MAX.unsigned_abs();
    // Text comparison would order 9 after 10, and doubles cannot tell the last values apart.
    let steps = [(0, 0), (9, 9), (10, 10), (9, 10), (0, 10), (largest - 1, largest - 1)];
    for (value, expected) in steps.into_iter().chain([(largest, largest), (largest - 1, largest)]) {
        raise(&writer, &mark, value).await;
        assert_eq!(read(&reader, &mark).await, expected, "after raising it to {value}");
    }
    let error =
        expect_error(writer.administer().raise_watermark(&mark, largest + 1).await, "an overflow");
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    assert_eq!(read(&reader, &name("/{é}")).await, 0, "another name has the same watermark");
    let elsewhere = t.in_fresh_namespace();
    let other = elsewhere.client().await;
    assert_eq!(read(&other, &mark).await, 0, "another namespace has the same watermark");
    t.tracked(|tracked| tracked.clients.push(other));
}

async fn concurrent_raises_keep_the_highest_watermark(t: Test) {
    let clients = t.clients(3).await;
    for round in 0..5 {
        let mark = name(&round.to_string());
        let [a, b, c] = [0, 1, 2].map(|i| raise(&clients[i], &mark, 1 + (i as u64 + round) % 3));
        tokio::join!(a, b, c);
        assert_eq!(read(&clients[0], &mark).await, 3);
    }
}

async fn a_watermark_is_not_a_lock(t: Test) {
    let client = t.client().await;
    let mark = name("");
    raise(&client, &mark, 7).await;
    if t.capabilities().inspection {
        assert_eq!(client.inspect(&mark).await.expect("inspect failed"), None);
        let page = client.list("", None).await.expect("list failed");
        assert_eq!(page.keys, [], "the watermark is listed");
    }
    let guard = must_acquire(&*client, t.request(mark.as_str())).await;
    assert_eq!(read(&client, &mark).await, 7);
    release(&guard).await;
    assert_eq!(read(&client, &mark).await, 7);
}

async fn the_offset_is_added_to_grants(t: Test) {
    let key = t.key("a");
    let plain = t.client().await;
    let shifted = t.client_with(&format!("fence_offset={OFFSET}")).await;
    let mut stored = Vec::new();
    for (client, offset) in [(&plain, 0), (&shifted, OFFSET), (&plain, 0), (&shifted, OFFSET)] {
        let guard = must_acquire(&**client, t.request(&key)).await;
        stored.push(guard.fence().and_then(|fence| fence.checked_sub(offset)));
        release(&guard).await;
    }
    assert_safe!(
        stored[0].is_some() && stored.is_sorted_by(|a, b| a < b),
        "without offsets: {stored:?}"
    );
}

async fn the_offset_applies_to_inspection_and_forced_release(t: Test) {
    let key = t.key("a");
    let parameter = format!("fence_offset={OFFSET}");
    let holder = t.client_with(&parameter).await;
    let operator = t.client_with(&parameter).await;
    let guard = must_acquire(&*holder, t.request(&key)).await;
    let fence = guard.fence().expect("no fencing token");
    let waiter = operator.acquire(t.request(&key).timeout(t.short_ttl())).await;
    let busy = expect_not_acquired(waiter, "the key is held");
    assert_eq_unless_starved!(busy.holder.and_then(|holder| holder.fence).unwrap_or(fence), fence);
    let inspected = operator.inspect(guard.key()).await.expect("inspect failed");
    assert_eq_unless_starved!(inspected.and_then(|holder| holder.fence), Some(fence));
    for (selected, matches) in [(fence - OFFSET, false), (OFFSET, false), (fence, true)] {
        let released = operator.force_release(guard.key(), Which::Fence(selected)).await;
        let released = released.expect("force_release failed");
        assert!(matches || !released, "the token {selected} released the holder of {fence}");
        assert_eq_unless_starved!(released, matches, "with the token {selected}");
    }
}
