//! Hand-off: a guard is detached to a ticket, from which another client resumes the claim.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::blocking::Lock;
use lockkit_core::{
    Contender, Deadline, DistributedLock, Error, Guard, LockExt, Mode, Renewal, Resumption, Stage,
    Token,
};

use super::cancel::{MAX_POLLS, assert_no_leftovers};
use super::extend::must_extend;
use super::runtimes::on_a_thread;
use crate::cases::case::{case_group, conflicting_mode};
use crate::faulty::{Fault, Op};
use crate::fixture::check::{
    acquire_within, assert_busy, assert_free, assert_safe, expect_error, expect_lost, has_waited,
    must_acquire, release, strictly_within, within,
};
use crate::fixture::child::Instruction;
use crate::fixture::contender::{
    REQUEST_TIMEOUT, claim, contend, expect_busy, expect_grant, send_release,
};
use crate::fixture::context::{Client, SLACK, Test, WAIT_LIMIT, close};
use crate::fixture::eventually::eventually;
use crate::fixture::polls::poll_times;
use crate::fixture::simulated::now;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "detach";
    key_stays_held_during_the_hand_off(modes) [Detach] safety;
    stale_ticket_does_not_affect_a_later_holder(modes) [Detach] safety;
    old_token_does_not_affect_the_resumed_claim(modes) [Detach] safety;
    concurrent_resumes_never_both_hold [Detach] safety;
    from_an_exited_process_to_one_that_is_killed [Detach Processes];
    resume_with_ttl_shortens_the_lease(modes) [Detach];
    shorter_ttl_of_a_resumed_claim_wakes_a_waiter [Detach];
    resume_recovers_from_a_failed_request [Detach];
    cancelled_resume_leaves_no_claim [Detach];
    cancelled_detach_releases_the_lock [Detach];
    refusal_keeps_the_lock;
    works_in_the_blocking_api [Detach];
}

/// A resume takes its `op_timeout` from the client. The default, a sixth of the ticket's TTL, is too
/// little on a busy machine.
const PATIENT: &str = "op_timeout=2s";

async fn must_detach(guard: &Guard) -> String {
    guard.detach().await.unwrap_or_else(|e| panic!("failed to detach a held guard: {e}"))
}

async fn must_resume<L: DistributedLock + ?Sized>(lock: &L, ticket: &str) -> Guard {
    lock.resume(ticket).await.unwrap_or_else(|e| panic!("should be resumed: {e}"))
}

/// The claim passes through three clients. The last one also has a waiter for the key.
async fn key_stays_held_during_the_hand_off(t: Test, mode: Mode) {
    let key = t.key("a");
    let rival = t.faulty().await;
    let last = t.faulty().await;
    let clients: [Client; 3] = [t.client().await, t.client_with(PATIENT).await, last.clone()];
    let mut guard = must_acquire(&*clients[0], t.request_with_mode(&key, mode)).await;
    let identity = (guard.fence(), guard.key().clone(), mode);
    let conflicting = conflicting_mode(mode);
    let mut waiters = Vec::new();
    for client in [&rival, &last] {
        let acquire = client.acquire(t.request_with_mode(&key, conflicting));
        waiters.push(tokio::spawn(async move {
            let guard = acquire.await.expect("a waiter failed");
            let granted = now();
            release(&guard).await;
            (granted, guard.fence())
        }));
        eventually(WAIT_LIMIT, "the waiter starts", || has_waited(client, &key)).await;
    }
    for pair in clients.windows(2) {
        let ticket = must_detach(&guard).await;
        assert!(!guard.is_held(), "a detached guard is still held");
        // Give the waiters time to acquire the key, in case detaching freed it.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let resumed = must_resume(&*pair[1], &ticket).await;
        assert_eq!((resumed.fence(), resumed.key().clone(), resumed.mode()), identity);
        expect_lost(rival.resume(&ticket).await, "a second resume");
        // The result is irrelevant: the release must only leave the resumed claim alone.
        let _ = guard.release().await;
        guard = resumed;
        assert_unless_starved!(close(&pair[0]).await, "the detaching client did not close");
        must_extend(&guard, "only the detaching client has closed").await;
    }
    if t.capabilities().inspection {
        let holder = rival.inspect(guard.key()).await.expect("inspect failed");
        let holder = holder.expect("no holder was reported");
        assert_eq_unless_starved!(
            (holder.fence, holder.mode, holder.holders),
            (guard.fence(), mode, 1)
        );
    }
    let released = now();
    release(&guard).await;
    for waiter in waiters {
        let what = "a waiter acquires after the resumed claim is released";
        let waited = within(t.max_wake_latency() * 2, what, waiter).await;
        let (granted, fence) = waited.expect("task panicked");
        assert_safe!(granted >= released, "a waiter acquired the key during the hand-off");
        assert_safe!(
            fence.is_none() || fence > guard.fence(),
            "{fence:?} was issued after {guard:?}"
        );
    }
}

async fn stale_ticket_does_not_affect_a_later_holder(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client_with(PATIENT).await;
    let b = t.client().await;
    let conflicting = t.request_with_mode(&key, conflicting_mode(mode));
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode)).await;
    let detached = now();
    let ticket = must_detach(&guard).await;
    drop(guard);
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let next = acquire_within(&*b, conflicting.clone(), limit, "an unused ticket expires").await;
    let held = now().since(detached);
    // Stores round expiries to milliseconds.
    assert_safe!(
        held + Duration::from_millis(2) >= t.short_ttl(),
        "the ticket lasted only {held:?}"
    );
    release(&next).await;
    expect_lost(a.resume(&ticket).await, "a resume of an expired claim");
    assert_free(&*b, conflicting.clone(), "a resume never creates a claim").await;

    let holder = must_acquire(&*b, t.request_with_mode(&key, mode)).await;
    expect_lost(a.resume(&ticket).await, "a resume while another claim holds the key");
    must_extend(&holder, "only a stale ticket was used").await;
    assert_busy(&*a, conflicting, "the later claim still holds the key").await;
    release(&holder).await;
}

/// Returns the fencing token of the resumed claim, or `None` if the claim is gone.
async fn send_resume(contender: &mut Box<dyn Contender>, from: &[Token]) -> Option<Option<u64>> {
    match contender.resume(from, Deadline::after(REQUEST_TIMEOUT)).await.expect("resume failed") {
        Resumption::Resumed { fence, .. } => Some(fence),
        Resumption::Gone => None,
    }
}

fn stored_tokens(contender: &dyn Contender, token: Token) -> Vec<Token> {
    let tokens = contender.stored_tokens();
    if tokens.is_empty() { vec![token] } else { tokens }
}

/// The waiter has seen the same holder for so long that it sleeps until that holder's expiry.
async fn shorter_ttl_of_a_resumed_claim_wakes_a_waiter(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let waiter = t.client().await;
    let request = t.request(&key).ttl(t.long_ttl()).timeout(t.long_ttl());
    let old_claim = claim(&holder, request.clone());
    let token = old_claim.token;
    let mut old = holder.contend(old_claim);
    expect_grant(&mut old, Stage::First).await;
    old.linger(t.long_ttl(), Deadline::after(REQUEST_TIMEOUT)).await.expect("linger failed");
    let waiting = tokio::spawn(waiter.acquire(request));
    tokio::time::sleep(Duration::from_millis(4500)).await;

    let mut crashed = contend(&holder, t.short_request(&key));
    assert!(send_resume(&mut crashed, &stored_tokens(&*old, token)).await.is_some());
    // Without a notification, the next poll would be 15 s after the last one.
    let limit = t.short_ttl() + t.granularity() + Duration::from_secs(6);
    let guard =
        tokio::time::timeout(limit, waiting).await.expect("the waiter slept through the expiry");
    release(&guard.expect("task panicked").expect("acquire failed")).await;
}

async fn resume_with_ttl_shortens_the_lease(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client_with(PATIENT).await;
    let queued = t.request_with_mode(&key, mode).ttl(t.long_ttl());
    let guard = must_acquire(&*a, queued.clone()).await;
    let ticket = must_detach(&guard).await;
    let invalid = b.resume_with_ttl(&ticket, Duration::ZERO).await;
    assert!(matches!(invalid, Err(Error::Configuration(_))), "{invalid:?}");
    let resumed = b.resume_with_ttl(&ticket, t.normal_ttl()).await.expect("resume failed");
    assert_eq!(resumed.fence(), guard.fence());
    assert!(resumed.remaining() <= t.normal_ttl() + t.granularity(), "{:?}", resumed.remaining());
    release(&resumed).await;

    // A contender is not renewed, like the claim of a worker that has crashed.
    let old_claim = claim(&a, queued);
    let token = old_claim.token;
    let mut old = a.contend(old_claim);
    expect_grant(&mut old, Stage::First).await;
    old.linger(t.long_ttl(), Deadline::after(REQUEST_TIMEOUT)).await.expect("linger failed");
    let mut crashed = contend(&b, t.short_request_with_mode(&key, mode));
    assert!(send_resume(&mut crashed, &stored_tokens(&*old, token)).await.is_some());
    let conflicting = t.request_with_mode(&key, conflicting_mode(mode));
    let limit = t.short_ttl() + t.granularity() + SLACK;
    release(&acquire_within(&*a, conflicting, limit, "the new TTL expires").await).await;
    send_release(&mut crashed).await;
}

/// Calls the backend directly, to deliver the detaching client's requests after the resume.
async fn old_token_does_not_affect_the_resumed_claim(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = || t.request_with_mode(&key, mode);
    let old_claim = claim(&a, request());
    let token = old_claim.token;
    let ttl = old_claim.ttl;
    let mut old = a.contend(old_claim);
    let (fence, _) = expect_grant(&mut old, Stage::First).await;
    old.linger(ttl, Deadline::after(REQUEST_TIMEOUT)).await.expect("linger failed");
    let from = stored_tokens(&*old, token);

    let mut new = contend(&b, request());
    assert_eq_unless_starved!(send_resume(&mut new, &from).await, Some(fence));
    assert_eq_unless_starved!(
        send_resume(&mut new, &from).await,
        Some(fence),
        "a resume must be idempotent"
    );
    old.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renew failed");
    old.linger(Duration::from_millis(1), Deadline::after(REQUEST_TIMEOUT))
        .await
        .expect("linger failed");
    send_release(&mut old).await;
    drop(old);
    assert_unless_starved!(close(&a).await, "the detaching client did not close");

    let conflicting = || t.request_with_mode(&key, conflicting_mode(mode));
    let waiting_claim = claim(&b, conflicting());
    let token = waiting_claim.token;
    let mut waiter = b.contend(waiting_claim);
    expect_busy(&mut waiter, Stage::First).await;
    expect_busy(&mut waiter, Stage::Wait).await;
    for (from, request, what) in [
        (from, request(), "a replaced token"),
        (stored_tokens(&*waiter, token), conflicting(), "the token of a waiter"),
        (Vec::new(), request(), "no token"),
    ] {
        let mut late = contend(&b, request);
        assert_eq_unless_starved!(send_resume(&mut late, &from).await, None, "resumed from {what}");
        send_release(&mut late).await;
    }
    send_release(&mut waiter).await;
    let renewal = new.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renew failed");
    assert_unless_starved!(
        matches!(renewal, Renewal::Extended(_)),
        "another token ended the resumed claim"
    );
    send_release(&mut new).await;
    assert_no_leftovers(&t, &b, &key, mode, "releasing a resumed claim frees the key").await;
}

async fn concurrent_resumes_never_both_hold(t: Test) {
    let a = t.warm_client(t.normal_ttl()).await;
    let b = t.warm_client(t.normal_ttl()).await;
    for _ in 0..5 {
        let guard = must_acquire(&*a, t.request(&t.key("a"))).await;
        let ticket = must_detach(&guard).await;
        let resumes = [&a, &b, &b].map(|client| {
            let client = Arc::clone(client);
            let ticket = ticket.clone();
            tokio::spawn(async move { client.resume(&ticket).await })
        });
        let mut holders = Vec::new();
        for resume in resumes {
            match resume.await.expect("task panicked") {
                Ok(guard) => holders.push(guard),
                Err(error) => assert_unless_starved!(matches!(error, Error::Lost(_)), "{error:?}"),
            }
        }
        assert_safe!(holders.len() <= 1, "one ticket has several holders: {holders:?}");
        // Concurrent resumes can split the instances of Redlock, so that none has a majority.
        assert_unless_starved!(
            !holders.is_empty() || t.capabilities().name == "redlock",
            "every resume failed"
        );
        for holder in &holders {
            must_extend(holder, "the other resumes failed").await;
            release(holder).await;
        }
    }
}

async fn from_an_exited_process_to_one_that_is_killed(t: Test) {
    let key = t.key("a");
    let client = t.client_with(PATIENT).await;
    let mut sender = t.child().await;
    let mut worker = t.child_with(PATIENT).await;
    // Connect in advance, because the ticket is valid for only the short TTL.
    worker.acquire("first", t.child_request(&t.key("first"))).await;
    assert_eq!(worker.release("first").await.detail, "ok");
    let granted = sender.acquire("a", t.child_request(&key)).await;
    sender.send(Instruction::Detach { id: "a".into() }).await;
    let ticket = sender.wait_for("a", "detached", WAIT_LIMIT).await.detail;
    sender.exit().await;
    worker.send(Instruction::Resume { id: "a".into(), ticket: ticket.clone() }).await;
    assert_eq!(worker.wait_for("a", "acquired", WAIT_LIMIT).await.fence(), granted.fence());
    t.wait_for_expiry().await;
    worker.assert_excludes(&*client, t.request(&key), "the resumed claim is renewed").await;
    worker.kill().await;
    expect_lost(client.resume(&ticket).await, "a resume with the killed worker's ticket");
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let why = "the key of a killed worker is freed";
    release(&acquire_within(&*client, t.request(&key), limit, why).await).await;
}

async fn resume_recovers_from_a_failed_request(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.faulty().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let ticket = must_detach(&guard).await;
    b.every(Op::Resume, Fault::Refuse);
    let error = expect_error(b.resume(&ticket).await, "a resume that is never sent");
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    b.every(Op::Resume, Fault::None);
    let refused = b.count(Op::Resume);
    b.next(Op::Resume, Fault::LoseAnswer);
    let resumed = must_resume(&*b, &ticket).await;
    assert!(b.count(Op::Resume) >= refused + 2, "no response was lost: {:?}", b.log());
    assert_eq!(resumed.fence(), guard.fence());
    must_extend(&resumed, "the retry found its own claim").await;
    assert_busy(&*a, t.request(&key), "the claim was resumed").await;
    release(&resumed).await;
    assert_no_leftovers(&t, &a, &key, Mode::Exclusive, "the recovered claim is released").await;
}

/// A cancelled resume either leaves the ticket valid or frees the key.
async fn cancelled_resume_leaves_no_claim(t: Test) {
    let a = t.client().await;
    let b = t.faulty().await;
    let detach = async |key: &str| {
        must_detach(&must_acquire(&*a, t.request(key).ttl(t.long_ttl())).await).await
    };
    let key = t.key("a");
    let ticket = detach(&key).await;
    b.next(Op::Resume, Fault::DelayAnswer(Duration::from_millis(200)));
    let sent = b.logged(|log| log.iter().any(|request| request.op == Op::Resume));
    tokio::select! {
        resumed = b.resume(&ticket) => drop(resumed),
        () = strictly_within(WAIT_LIMIT, "the resume is sent", sent) => {}
    }
    assert_no_leftovers(&t, &a, &key, Mode::Exclusive, "a resume in flight is undone").await;
    for polls in 0..MAX_POLLS {
        let key = t.key("a");
        let ticket = detach(&key).await;
        let done = poll_times(b.resume(&ticket), polls).await.cancel().is_some();
        match a.resume(&ticket).await {
            Ok(guard) => release(&guard).await,
            Err(error) => assert!(polls > 0 && matches!(error, Error::Lost(_)), "{error:?}"),
        }
        let why = format!("cleanup of a resume dropped after {polls} polls");
        assert_no_leftovers(&t, &a, &key, Mode::Exclusive, &why).await;
        if done {
            return;
        }
    }
    panic!("not finished within {MAX_POLLS} polls");
}

/// The store has executed the detach, but there will be no ticket.
async fn cancelled_detach_releases_the_lock(t: Test) {
    let a = t.faulty().await;
    let b = t.client().await;
    let key = t.key("a");
    let guard = must_acquire(&*a, t.request(&key).ttl(t.long_ttl())).await;
    a.next(Op::Linger, Fault::DelayAnswer(Duration::from_millis(700)));
    let sent = a.logged(|log| log.iter().any(|request| request.op == Op::Linger));
    tokio::select! {
        biased;
        () = strictly_within(WAIT_LIMIT, "the detach is sent", sent) => {}
        detached = guard.detach() => panic!("returned before its request: {detached:?}"),
    }
    assert_no_leftovers(&t, &b, &key, Mode::Exclusive, "a detach in flight is undone").await;
}

async fn refusal_keeps_the_lock(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let is_supported = t.capabilities().detach;
    let request = || t.request(&t.key("a"));
    let refused = if is_supported {
        let min_hold = request().min_hold(Duration::from_millis(1));
        vec![request().owner("job-7"), min_hold, request().max_hold(WAIT_LIMIT)]
    } else {
        vec![request()]
    };
    for request in refused {
        let guard = must_acquire(&*a, request.clone()).await;
        let error = expect_error(guard.detach().await, &format!("detaching {request:?}"));
        match error {
            Error::Configuration(_) if is_supported => {}
            Error::Unsupported(_) if !is_supported => {}
            error => panic!("wrong error for detaching {request:?}: {error:?}"),
        }
        assert!(guard.is_held(), "a refused detach ended the claim");
        assert_busy(&*b, t.request(guard.key().as_str()), "the detach was refused").await;
        release(&guard).await;
    }
    if !is_supported {
        let error = expect_error(b.resume("ticket").await, "a resume without the capability");
        assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
        return;
    }
    let guard = must_acquire(&*a, request()).await;
    let ticket = must_detach(&guard).await;
    expect_error(guard.detach().await, "a second detach");
    let truncated: String = ticket.chars().take(ticket.len() / 3).collect();
    for malformed in ["", "ticket", "🔒\0\n", &truncated, &format!("x{ticket}")] {
        let error = expect_error(b.resume(malformed).await, &format!("resuming {malformed:?}"));
        assert!(matches!(error, Error::Configuration(_)), "{malformed:?}: {error:?}");
    }
    let resumed = must_resume(&*b, &ticket).await;
    release(&resumed).await;
    let error = expect_error(resumed.detach().await, "a detach after the release");
    assert!(matches!(error, Error::NotHeld(_)), "{error:?}");
}

async fn works_in_the_blocking_api(t: Test) {
    let a = Lock::new(t.client().await);
    let b = Lock::new(t.client().await);
    // A ticket must preserve any key.
    let request = t.request(&t.key("é :/%.\n"));
    let ttl = t.long_ttl();
    on_a_thread(move || {
        let guard = a.acquire(request.clone()).expect("acquire failed");
        let ticket = guard.detach().expect("detach failed");
        let key = guard.key().clone();
        let fence = guard.fence();
        drop(guard);
        let ticket = b.resume(&ticket).expect("resume failed").detach().expect("detach failed");
        let resumed = b.resume_with_ttl(&ticket, ttl).expect("resume failed");
        assert_eq!((resumed.key(), resumed.fence()), (&key, fence));
        expect_lost(a.resume(&ticket), "a second resume");
        assert!(a.try_acquire(request.clone()).expect("request failed").is_none());
        resumed.release().expect("release failed");
        a.acquire(request).expect("acquire failed").release().expect("release failed");
    })
    .await;
}
