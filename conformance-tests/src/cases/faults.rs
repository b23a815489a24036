//! Injected faults: failed, slow and lost renewals, and transient and permanent errors.

use std::time::Duration;

use lockkit_core::{DistributedLock, Error, Guard, LockExt, LossReason, Stage};

use crate::cases::case::case_group;
use crate::faulty::{Fault, Faulty, LogEntry, Op, Outcome};
use crate::fixture::check::{
    assert_excludes, assert_safe, expect_error, expect_lost, in_time, must_acquire, release,
    sleep_until, timed, within,
};
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT};
use crate::fixture::eventually::eventually;
use crate::fixture::simulated::now;
use crate::fixture::timing::{check_elapsed, max_validity};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "faults";
    claim_survives_one_failed_renewal;
    failing_renewals_cause_loss_at_the_deadline;
    hanging_renewals_cause_loss_at_the_deadline engine;
    lost_renewal_responses_cause_loss_at_the_deadline;
    renews_at_a_third_of_the_ttl engine;
    deadline_counts_from_acquire_send_time;
    deadline_counts_from_renewal_send_time;
    slow_renewal_does_not_delay_others engine;
    no_renewal_after_the_release heavy engine;
    nothing_is_sent_for_a_lost_claim engine;
    loss_during_suspend_is_detected_immediately;
    permanent_error_is_returned_immediately engine;
    refused_renewal_is_retried_until_the_deadline engine;
    transient_error_is_returned_at_the_timeout engine;
    acquire_recovers_from_transient_errors engine;
}

fn logged_requests(client: &Faulty, guard: &Guard, op: Op) -> Vec<LogEntry> {
    let matches = |e: &LogEntry| e.token == guard.token() && e.op == op;
    client.log().into_iter().filter(matches).collect()
}

async fn claim_survives_one_failed_renewal(t: Test) {
    // Use a longer TTL: with a one-second session, a hung renewal would leave only about 50 ms for
    // its retry.
    let ttl = t.short_ttl() * 3;
    let other = t.client().await;
    let check = async |fault: Fault| {
        let key = t.key("a");
        let client = t.faulty().await;
        let guard = must_acquire(&*client, t.request(&key).ttl(ttl)).await;
        client.next(Op::Renew, fault.clone());
        tokio::time::sleep(ttl * 2).await;
        assert!(guard.is_held(), "lost after one renewal with {fault:?}: {:?}", guard.loss());
        assert_excludes([&guard], &*other, t.request(&key), "the failed renewal was retried").await;
        release(&guard).await;
    };
    tokio::join!(
        check(Fault::Refuse),
        check(Fault::LoseAnswer),
        check(Fault::Hang),
        check(Fault::HangAfter)
    );
}

async fn expect_loss_at_the_deadline(t: &Test, fault: Fault) -> LossReason {
    let key = t.key("a");
    let client = t.faulty().await;
    let rival = t.client().await;
    client.every(Op::Renew, fault);
    let guard = must_acquire(&*client, t.short_request_with_default_op_timeout(&key)).await;
    let deadline = guard.deadline().expect("the claim is not held");
    let waiting = tokio::spawn(rival.acquire(t.short_request(&key)));
    let lost =
        within(t.short_ttl() + SLACK, "the loss is reported at the deadline", guard.lost()).await;
    let at = now();
    assert_safe!(at >= deadline, "lost {:?} before the deadline", deadline.since(at));
    check_elapsed(at.since(deadline), SLACK, "lost() resolves at the deadline");
    expect_lost(guard.release().await, "the release after a loss");
    let next = within(t.short_ttl() * 2 + SLACK, "the rival acquires", waiting).await;
    release(&next.unwrap().expect("acquire failed")).await;
    lost.reason
}

async fn failing_renewals_cause_loss_at_the_deadline(t: Test) {
    let reason = expect_loss_at_the_deadline(&t, Fault::Refuse).await;
    let LossReason::Expired { last_error: Some(cause) } = reason else {
        panic!("the loss does not include its cause: {reason:?}");
    };
    assert!(cause.to_string().contains("injected"), "wrong cause: {cause}");
}

async fn hanging_renewals_cause_loss_at_the_deadline(t: Test) {
    let reason = expect_loss_at_the_deadline(&t, Fault::Hang).await;
    assert!(matches!(reason, LossReason::Expired { .. }), "{reason:?}");
}

/// The store extends the claim each time, but the client must not count an unacknowledged renewal.
async fn lost_renewal_responses_cause_loss_at_the_deadline(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.every(Op::Renew, Fault::LoseAnswer);
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    let deadline = guard.deadline().expect("the claim is not held");
    let has_ended = || {
        let current = guard.deadline();
        assert_safe!(current <= Some(deadline), "an unacknowledged renewal moved the deadline");
        current.is_none()
    };
    tokio::join!(
        within(t.short_ttl() + SLACK, "the loss is reported at the deadline", guard.lost()),
        eventually(WAIT_LIMIT, "the claim ends", has_ended),
    );
}

async fn renews_at_a_third_of_the_ttl(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let guard = must_acquire(&*client, t.short_request(&key).ttl(t.short_ttl() * 2)).await;
    tokio::time::sleep(t.short_ttl() * 8).await;
    let renewals = logged_requests(&client, &guard, Op::Renew);
    release(&guard).await;
    assert!((9..=13).contains(&renewals.len()), "{} renewals in 4 TTLs", renewals.len());
    for pair in renewals.windows(2) {
        let pause = pair[1].begun.since(pair[0].begun);
        check_elapsed(pause, t.short_ttl(), "the next renewal starts within half a TTL");
    }
}

/// A deadline that is wrongly counted from the response is late by this much.
const RESPONSE_DELAY: Duration = Duration::from_millis(250);

async fn deadline_counts_from_acquire_send_time(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.next(Op::Attempt(Stage::First), Fault::DelayAnswer(RESPONSE_DELAY));
    let guard = must_acquire(&*client, t.request(&key)).await;
    let latest = now() + max_validity(t.normal_ttl()) - RESPONSE_DELAY;
    let deadline = guard.deadline().expect("the claim is not held");
    assert_safe!(
        deadline <= latest,
        "the deadline counts from the response: {:?} late",
        deadline.since(latest)
    );
    release(&guard).await;
}

async fn deadline_counts_from_renewal_send_time(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    // A renewal times out after half of the remaining lease, which must far exceed the delay.
    let ttl = t.short_ttl() * 4;
    client.every(Op::Renew, Fault::DelayAnswer(RESPONSE_DELAY));
    let guard = must_acquire(&*client, t.request(&key).ttl(ttl)).await;
    let before = guard.deadline().expect("the claim is not held");
    eventually(ttl, "a renewal moves the deadline", || guard.deadline() > Some(before)).await;
    let deadline = guard.deadline().expect("the claim is not held");
    let late = deadline.since(now() + max_validity(ttl) - RESPONSE_DELAY);
    assert_safe!(late.is_zero(), "the deadline counts from the response: {late:?} late");
    client.every(Op::Renew, Fault::None);
    release(&guard).await;
}

async fn slow_renewal_does_not_delay_others(t: Test) {
    let client = t.faulty().await;
    client.next(Op::Renew, Fault::Hold);
    // A renewal times out after a fraction of this TTL. That must cover the two short TTLs below, and
    // the acquires before them, which open another session on ZooKeeper.
    let long = t.short_ttl() * 20;
    let stuck =
        must_acquire(&*client, t.short_request(&t.key("slow")).ttl(long).op_timeout(long)).await;
    let hangs = client.logged(|log| log.iter().any(|e| e.op == Op::Renew));
    within(long, "the hanging renewal starts", hangs).await;
    let mut guards = Vec::new();
    for _ in 0..10 {
        guards.push(must_acquire(&*client, t.short_request(&t.key("n"))).await);
    }
    tokio::time::sleep(t.short_ttl() * 2).await;
    let hung = logged_requests(&client, &stuck, Op::Renew);
    assert!(
        hung.iter().any(|e| e.outcome == Outcome::Open),
        "the renewal is no longer hanging: {hung:?}"
    );
    for guard in &guards {
        assert!(guard.is_held(), "lost while another renewal was hanging: {:?}", guard.loss());
        let renewed = logged_requests(&client, guard, Op::Renew);
        let succeeded = renewed.iter().filter(|e| e.outcome == Outcome::Yes).count();
        assert!(succeeded >= 4, "only {succeeded} renewals in 2 TTLs while another was hanging");
    }
}

async fn no_renewal_after_the_release(t: Test) {
    let client = t.faulty().await;
    // Long enough for a renewal to become due during the release.
    client.every(Op::Release, Fault::DelayAnswer(Duration::from_millis(12)));
    let tasks: Vec<_> = (0..60)
        .map(|n| {
            let client = client.clone();
            let t = t.clone();
            tokio::spawn(async move {
                for _ in 0..3 {
                    let key = t.key("a");
                    let guard = must_acquire(&*client, t.short_request(&key)).await;
                    // Release around the time of the first renewal.
                    let first_renewal = t.short_ttl() / 3 + Duration::from_millis(n % 12);
                    tokio::time::sleep(first_renewal - Duration::from_millis(6)).await;
                    // Ignore the result: with such a short TTL, 60 concurrent releases may time
                    // out.
                    if n % 2 == 0 { drop(guard.release().await) } else { drop(guard) }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("task panicked");
    }
    tokio::time::sleep(t.short_ttl()).await;
    let log = client.log();
    for sent in log.iter().filter(|e| e.op == Op::Release) {
        let later = log.iter().filter(|e| e.token == sent.token && e.op == Op::Renew);
        let later = later.filter(|e| e.begun > sent.begun).count();
        assert_eq!(later, 0, "a renewal was sent after the release of {}", sent.key);
    }
    assert!(
        log.iter().any(|e| e.op == Op::Renew),
        "no renewal was sent, so the race was not tested"
    );
}

async fn nothing_is_sent_for_a_lost_claim(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let rival = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    guard.lost().await;
    let next = must_acquire(&*rival, t.request(&key)).await;
    // After a loss, the client sends a cleanup request for the claim. Wait for that request first.
    let core = client.core();
    eventually(WAIT_LIMIT, "cleanup after the loss finishes", || core.cleaning_up() == 0).await;
    let before = client.log().len();
    expect_lost(guard.release().await, "the release of a lost claim");
    expect_lost(guard.release().await, "the second release");
    drop(guard);
    tokio::time::sleep(t.short_ttl() / 2).await;
    assert_eq!(client.log().len(), before, "a lost guard sent a request");
    release(&next).await;
}

/// The clock jumps, as it does when a suspended machine wakes, before any timer has fired.
async fn loss_during_suspend_is_detected_immediately(t: Test) {
    let key = t.key("a");
    let lock = t.suspendable().await;
    let ttl = t.short_ttl() * 2;
    let guard = must_acquire(&*lock, t.short_request(&key).ttl(ttl)).await;
    lock.suspend_for(ttl / 2);
    assert!(guard.is_held(), "lost after half of its TTL");
    lock.suspend_for(ttl);
    assert_safe!(!guard.is_held(), "still held after a suspend longer than the lease");
    assert!(guard.loss().is_some() && guard.remaining().is_zero());
    within(SLACK, "the loss is reported after a suspend", guard.lost()).await;
    expect_lost(guard.release().await, "the release after a suspend");
}

async fn permanent_error_is_returned_immediately(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.next(Op::Attempt(Stage::First), Fault::Deny);
    let request = t.short_request(&key).timeout(Duration::from_secs(10));
    let (took, result) = timed(client.acquire(request)).await;
    let refusal = expect_error(result, "an acquire without permission");
    assert!(matches!(refusal, Error::Permission(_)), "{refusal:?}");
    assert!(refusal.to_string().contains("injected"), "wrong cause: {refusal}");
    check_elapsed(took, SLACK, "a permanent error is not retried");
    client.next(Op::Attempt(Stage::Try), Fault::Deny);
    let refusal = expect_error(
        client.try_acquire(t.short_request(&key)).await,
        "try_acquire without permission",
    );
    assert!(matches!(refusal, Error::Permission(_)), "{refusal:?}");
}

async fn refused_renewal_is_retried_until_the_deadline(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let ttl = t.short_ttl() * 4;
    client.every(Op::Renew, Fault::Refuse);
    let guard = must_acquire(&*client, t.short_request(&key).ttl(ttl)).await;
    let deadline = guard.deadline().expect("the claim is not held");
    sleep_until(deadline - t.lease_validity(ttl) / 4).await;
    assert!(guard.is_held(), "lost before the deadline");
    client.every(Op::Renew, Fault::None);
    eventually(ttl, "the claim is renewed or lost", || guard.deadline() != Some(deadline)).await;
    assert!(guard.is_held(), "the renewal was not retried until the deadline: {:?}", guard.loss());
    release(&guard).await;
}

async fn transient_error_is_returned_at_the_timeout(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.all(&Fault::Refuse);
    let wait = Duration::from_millis(700);
    let (took, result) = in_time(wait, client.acquire(t.short_request(&key).timeout(wait))).await;
    let refusal = expect_error(result, "acquire on an unavailable store");
    assert_safe!(took >= wait, "stopped retrying after {took:?}, before the timeout");
    assert!(refusal.is_retryable(), "{refusal:?}");
    assert!(
        refusal.to_string().contains("injected"),
        "the error does not include its cause: {refusal}"
    );
    let tries = client.log().iter().filter(|e| matches!(e.op, Op::Attempt(_))).count();
    assert!(tries >= 2, "only {tries} attempts in {wait:?}");
    let tried = expect_error(
        client.try_acquire(t.short_request(&key)).await,
        "try_acquire on an unavailable store",
    );
    assert!(matches!(tried, Error::Unavailable(_)), "expected `Unavailable`: {tried:?}");
}

async fn acquire_recovers_from_transient_errors(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.next(Op::Attempt(Stage::First), Fault::Refuse);
    client.next(Op::Attempt(Stage::Wait), Fault::Refuse);
    let guard = within(
        WAIT_LIMIT,
        "the acquire succeeds after two errors",
        must_acquire(&*client, t.short_request(&key)),
    )
    .await;
    let queue_is_empty = || client.core().waiting() == 0;
    eventually(WAIT_LIMIT, "the waiter leaves the queue", queue_is_empty).await;
    release(&guard).await;
}
