//! The options of a `Request`.

use std::num::NonZeroU32;
use std::time::Duration;

use lockkit_core::{BootInstant, Error, Guard, LockExt, LossReason, Mode, Stage};

use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    acquire_within, assert_busy, assert_safe, expect_error, expect_lost, expect_not_acquired,
    must_acquire, poll_until_free, release, timed, within,
};
use crate::fixture::contender::{contend, expect_grant, expect_linger, send_release};
use crate::fixture::context::{Client, SLACK, Test};
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "options";
    request_is_honoured_or_causes_a_warning [] safety;
    max_hold_ends_the_claim(modes) engine;
    max_hold_longer_than_the_work_changes_nothing engine;
    min_hold_outlasts_the_release(modes) [Expires];
    min_hold_outlasts_the_drop [Expires];
    min_hold_outlasts_the_process [Linger Processes];
    min_hold_longer_than_the_ttl [Expires];
    min_hold_of_one_permit_wakes_a_waiter [Expires Permits];
    min_hold_outlasts_work_however_it_ends safety;
    min_hold_does_not_outlast_a_killed_holder [Processes];
    min_hold_warns_if_it_cannot_outlive_the_process;
    min_hold_shorter_than_the_work;
    min_hold_can_be_skipped engine;
    attempts_are_limited;
    one_attempt_is_a_try;
    equal_labels_do_not_allow_reentry;
    invalid_options_are_rejected engine;
}

async fn max_hold_ends_the_claim(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.warm_client(t.short_ttl()).await;
    let b = t.client().await;
    let max_hold = t.short_ttl() * 2;
    let requested = now();
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode).max_hold(max_hold)).await;
    tokio::time::sleep(t.short_ttl() * 7 / 6).await;
    assert!(guard.is_held(), "lost before max_hold: {:?}", guard.loss());
    let lost = within(t.short_ttl() + SLACK, "max_hold ends the claim", guard.lost()).await;
    let held = now().since(requested);
    check_elapsed(held, max_hold + SLACK, "max_hold ends the claim");
    assert_safe!(held >= max_hold, "held only {held:?} of {max_hold:?}");
    assert!(matches!(lost.reason, LossReason::MaxHold), "{lost:?}");
    expect_lost(guard.release().await, "the release after max_hold");
    let limit = t.short_ttl() + t.granularity() + t.max_wake_latency();
    let next = b.acquire(t.short_request_with_mode(&key, conflicting_mode(mode)));
    release(&within(limit, "the key is free after max_hold", next).await.expect("acquire failed"))
        .await;
}

async fn max_hold_longer_than_the_work_changes_nothing(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key).max_hold(t.short_ttl() * 3)).await;
    release(&guard).await;
    tokio::time::sleep(t.short_ttl() * 3).await;
    assert!(guard.loss().is_none(), "lost after its release");
}

/// Asserts that the key stays held until `min_hold` after `requested`, and is free soon afterwards.
async fn assert_held_for_min_hold(
    t: &Test,
    key: &str,
    mode: Mode,
    requested: BootInstant,
    min_hold: Duration,
) {
    let client = t.client().await;
    // Polling starts immediately, so a key that is freed early fails the lower bound below.
    let limit = min_hold + t.granularity() + SLACK;
    let next = acquire_within(
        &*client,
        t.request_with_mode(key, conflicting_mode(mode)),
        limit,
        "the key is free after min_hold",
    )
    .await;
    let held = now().since(requested);
    // Stores round expiries to milliseconds.
    assert_safe!(
        held + Duration::from_millis(2) >= min_hold,
        "kept {held:?}, min_hold is {min_hold:?}"
    );
    check_elapsed(held, limit, "the key is free after min_hold");
    release(&next).await;
}

async fn min_hold_outlasts_the_release(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.warm_client(t.short_ttl()).await;
    let min_hold = t.short_ttl() * 2 / 3;
    let requested = now();
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode).min_hold(min_hold)).await;
    let (took, result) = timed(guard.release()).await;
    result.expect("a release before min_hold failed");
    check_elapsed(took, min_hold / 2, "a release does not wait for min_hold");
    assert!(!guard.is_held());
    assert_held_for_min_hold(&t, &key, mode, requested, min_hold).await;
}

async fn min_hold_outlasts_the_drop(t: Test) {
    let key = t.key("a");
    let a = t.warm_client(t.short_ttl()).await;
    let requested = now();
    let guard = must_acquire(&*a, t.short_request(&key).min_hold(t.short_ttl())).await;
    drop(guard);
    assert_held_for_min_hold(&t, &key, Mode::Exclusive, requested, t.short_ttl()).await;
}

async fn min_hold_outlasts_the_process(t: Test) {
    // Without `linger`, the key would be free early, which looks like a safety violation.
    let client = t.client().await;
    let mut probe = contend(&client, t.request(&t.key("probe")));
    expect_grant(&mut probe, Stage::First).await;
    expect_linger(&mut probe, Duration::from_millis(1)).await;
    send_release(&mut probe).await;

    let key = t.key("a");
    let mut child = t.child().await;
    let mut request = t.child_request(&key);
    request.min_hold = t.short_ttl() * 2;
    let requested = now();
    child.acquire("a", request).await;
    assert_eq!(child.release("a").await.detail, "ok");
    child.exit().await;
    assert_held_for_min_hold(&t, &key, Mode::Exclusive, requested, t.short_ttl() * 2).await;
}

async fn min_hold_longer_than_the_ttl(t: Test) {
    let key = t.key("a");
    let a = t.warm_client(t.short_ttl()).await;
    let requested = now();
    let guard = must_acquire(&*a, t.short_request(&key).min_hold(t.short_ttl() * 3)).await;
    release(&guard).await;
    assert_held_for_min_hold(&t, &key, Mode::Exclusive, requested, t.short_ttl() * 3).await;
}

/// The waiter has seen the same holders for so long that it sleeps until their expiry. The other
/// permit keeps the expiry of the key as a whole unchanged.
async fn min_hold_of_one_permit_wakes_a_waiter(t: Test) {
    let key = t.key("a");
    let limit = NonZeroU32::new(2).expect("two is not zero");
    let request = t.request_with_mode(&key, Mode::Permit { limit }).ttl(t.long_ttl());
    let min_hold = Duration::from_secs(6);
    let holder = t.client().await;
    let waiter = t.client().await;
    let kept = must_acquire(&*holder, request.clone()).await;
    let lingering = must_acquire(&*holder, request.clone().min_hold(min_hold)).await;
    let waiting = tokio::spawn(waiter.acquire(request.timeout(t.long_ttl())));
    tokio::time::sleep(min_hold * 3 / 4).await;
    release(&lingering).await;
    // Without a notification, the next poll would be 15 s after the last one.
    let granted = tokio::time::timeout(min_hold + t.granularity(), waiting).await;
    let guard = granted.expect("the waiter slept through the end of min_hold");
    release(&guard.expect("task panicked").expect("acquire failed")).await;
    release(&kept).await;
}

/// This also covers the stores on which the client has to keep the lock itself.
async fn min_hold_outlasts_work_however_it_ends(t: Test) {
    let client = t.warm_client(t.normal_ttl()).await;
    let min_hold = t.short_ttl();
    let [completed, cancelled, panicked] =
        ["completed", "cancelled", "panicked"].map(|label| t.key(label));
    let request = |key: &str| t.request(key).min_hold(min_hold);
    let assert_held = async |key: &str, requested: BootInstant| {
        assert_held_for_min_hold(&t, key, Mode::Exclusive, requested, min_hold).await;
    };

    let requested = now();
    client.with(request(&completed), |_guard| async {}).await.expect("with() failed");
    assert_held(&completed, requested).await;

    let requested = now();
    let (sender, started) = tokio::sync::oneshot::channel();
    let hang = |_guard| async {
        let _ = sender.send(());
        std::future::pending::<()>().await;
    };
    tokio::select! {
        ended = client.with(request(&cancelled), hang) => panic!("the work returned: {ended:?}"),
        signal = started => signal.expect("the work did not start"),
    }
    assert_held(&cancelled, requested).await;

    let requested = now();
    let worker = Client::clone(&client);
    let request = request(&panicked);
    let task = tokio::spawn(async move {
        worker.with(request, |_guard| async { panic!("deliberate panic") }).await.map(drop)
    });
    assert!(task.await.expect_err("the task should panic").is_panic());
    assert_held(&panicked, requested).await;
}

async fn min_hold_does_not_outlast_a_killed_holder(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    let limit = t.short_ttl() + t.granularity() + SLACK * 2;
    let mut request = t.child_request(&key);
    request.min_hold = limit * 10;
    child.acquire("a", request).await;
    child.kill().await;

    let next = acquire_within(&*client, t.request(&key), limit, "the lease has expired").await;
    release(&next).await;
}

async fn min_hold_warns_if_it_cannot_outlive_the_process(t: Test) {
    let client = t.client().await;
    let request = t.request(&t.key("a")).min_hold(Duration::from_millis(1));
    release(&must_acquire(&*client, request).await).await;

    let warnings = client.core().warnings();
    let has_warned = warnings.iter().any(|warning| warning.contains("`min_hold`"));
    assert_eq!(has_warned, !t.has_linger(), "{warnings:?}");
}

async fn min_hold_shorter_than_the_work(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard: Guard = must_acquire(&*a, t.short_request(&key).min_hold(t.short_ttl() / 4)).await;
    tokio::time::sleep(t.short_ttl() / 2).await;
    release(&guard).await;
    let limit = Duration::from_millis(200);
    let (_, next) =
        poll_until_free(&*b, t.short_request(&key), limit, "min_hold has elapsed").await;
    release(&next).await;
}

async fn min_hold_can_be_skipped(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key).min_hold(t.long_ttl())).await;
    guard.skip_min_hold();
    release(&guard).await;
    release(&acquire_within(&*b, t.request(&key), SLACK, "min_hold was skipped").await).await;
}

async fn attempts_are_limited(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    for attempts in [2, 3] {
        let limit = NonZeroU32::new(attempts).expect("zero limit");
        let refusal = b.acquire(t.request(&key).attempts(limit)).await;
        let refusal = expect_not_acquired(refusal, "an acquire with limited attempts");
        assert_eq!(refusal.attempts, attempts);
        assert!(refusal.waited < Duration::from_secs(5), "waited for {:?}", refusal.waited);
    }
    release(&guard).await;
}

async fn one_attempt_is_a_try(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.normal_ttl()).await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let one = t.request(&key).attempts(NonZeroU32::MIN);
    let (took, refusal) = timed(b.acquire(one.clone())).await;
    assert_eq!(expect_not_acquired(refusal, "one attempt").attempts, 1);
    check_elapsed(
        took,
        t.short_ttl() / 6 + Duration::from_millis(50),
        "a single attempt does not wait",
    );
    release(&guard).await;
    release(&must_acquire(&*b, one).await).await;
}

async fn equal_labels_do_not_allow_reentry(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = t.request(&key).label("worker-1");
    let guard = must_acquire(&*a, request.clone()).await;
    for client in [&a, &b] {
        assert_busy(&**client, request.clone(), "a label is not an owner").await;
    }
    release(&guard).await;
}

async fn invalid_options_are_rejected(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let invalid = [
        ("a TTL of zero", t.short_request(&key).ttl(Duration::ZERO)),
        ("an infinite TTL", t.short_request(&key).ttl(Duration::MAX)),
        ("an op_timeout of zero", t.short_request(&key).op_timeout(Duration::ZERO)),
        (
            "max_hold < min_hold",
            t.short_request(&key).min_hold(t.short_ttl()).max_hold(t.short_ttl() / 2),
        ),
    ];
    for (what, request) in invalid {
        let refusal = expect_error(client.acquire(request).await, what);
        assert!(matches!(refusal, Error::Configuration(_)), "{what}: {refusal:?}");
    }
    assert!(client.log().is_empty(), "an invalid request was sent to the store");
}

async fn request_is_honoured_or_causes_a_warning(t: Test) {
    let client = t.client().await;
    let warns = |name: &str| client.core().warnings().iter().any(|warning| warning.ends_with(name));
    let hold = async |request| {
        let guard = client.acquire(request).await.expect("acquire() failed");
        let remaining = guard.remaining();
        guard.skip_min_hold();
        guard.release().await.expect("release() failed");
        remaining
    };
    hold(t.request(&t.key("plain"))).await;
    assert!(!warns("[ttl]") && !warns("[min-hold]"), "{:?}", client.core().warnings());

    let long = Duration::from_secs(600);
    let remaining = hold(t.request(&t.key("ttl")).ttl(long).renew(false)).await;
    assert_eq!(warns("[ttl]"), remaining < long / 2, "the lock was valid for {remaining:?}");

    hold(t.request(&t.key("min-hold")).min_hold(long)).await;
    let ends_with_process = !t.has_linger();
    assert_eq!(warns("[min-hold]"), ends_with_process);
}
