//! Leader election: there is one leader at a time. If it loses the lock, its work stops and another
//! candidate takes over.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lockkit_core::{Capability, Error, Key, LockExt, Mode};

use super::cancel::{MAX_POLLS, assert_no_leftovers};
use crate::cases::case::case_group;
use crate::faulty::Fault;
use crate::fixture::check::{
    assert_excludes, assert_safe, expect_error, has_waited, must_acquire, release, within,
};
use crate::fixture::child::Instruction;
use crate::fixture::context::{MAX_POLL_INTERVAL, SLACK, Test, WAIT_LIMIT, close};
use crate::fixture::critical_section::CriticalSection;
use crate::fixture::eventually::eventually;
use crate::fixture::polls::poll_times;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "lead";
    one_leader_at_a_time safety;
    lost_term_is_followed_by_another engine;
    waits_while_the_store_is_unavailable engine;
    stays_a_candidate_through_a_brief_denial engine;
    killed_leader_is_replaced [Processes];
    paused_leader_stops_its_work_and_campaigns_again [Processes Expires];
    close_ends_only_the_campaign_of_a_follower;
    dropped_at_each_poll engine;
    observer_sees_each_leader [Inspection];
}

async fn one_leader_at_a_time(t: Test) {
    let key = t.key("a");
    let section = CriticalSection::default();
    let candidates = t.clients(3).await.into_iter().map(|client| {
        let request = t.request(&key);
        let section = section.clone();
        tokio::spawn(async move {
            let work = |term: std::sync::Arc<lockkit_core::Guard>| {
                let section = section.clone();
                async move {
                    let _inside = section.enter();
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    term.fence()
                }
            };
            client.lead(request, work).await
        })
    });
    let mut terms = Vec::new();
    for candidate in candidates.collect::<Vec<_>>() {
        let led = within(WAIT_LIMIT, "each candidate leads and resigns", candidate).await;
        terms.push(led.expect("task panicked").expect("lead() failed"));
    }
    if t.capabilities().has(Capability::Fenced) {
        terms.sort_unstable();
        terms.dedup();
        assert!(
            terms.len() == 3 && terms[0].is_some(),
            "terms lack distinct fencing tokens: {terms:?}"
        );
    }
}

async fn close_ends_only_the_campaign_of_a_follower(t: Test) {
    let key = t.key("a");
    let leader = t.client().await;
    let follower = t.faulty().await;
    let request = || t.request(&key).ttl(t.long_ttl());
    let work = |term: std::sync::Arc<lockkit_core::Guard>| {
        let campaign = follower.lead(request(), |_term| async {});
        let shut_down = async {
            eventually(WAIT_LIMIT, "the follower waits", || has_waited(&follower, &key)).await;
            assert!(follower.close(WAIT_LIMIT).await, "the follower's cleanup did not finish");
            close(&leader).await;
        };
        async move {
            let both = async { tokio::join!(campaign, shut_down).0 };
            let result = within(WAIT_LIMIT, "the campaign ends", both).await;
            let error = expect_error(result, "the campaign of a closed client");
            assert!(matches!(error, Error::Configuration(_)), "{error}");
            assert!(error.is_closed(), "{error}");
            assert!(term.is_held(), "closing ended the leader's term");
        }
    };
    leader.lead(request(), work).await.expect("lead() failed");
    let next = t.client().await;
    assert_no_leftovers(&t, &next, &key, Mode::Exclusive, "the follower has withdrawn").await;
}

async fn lost_term_is_followed_by_another(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let section = CriticalSection::default();
    let terms = AtomicUsize::new(0);
    let request = t.request(&key).max_hold(t.short_ttl() / 2);
    let leading = client.lead(request, |term| {
        let section = section.clone();
        let number = terms.fetch_add(1, Ordering::SeqCst);
        async move {
            let _inside = section.enter();
            if number == 0 {
                std::future::pending::<()>().await;
            }
            // The second term polls `is_held`, so it may see the loss before `lead` does.
            while number == 1 && term.is_held() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            term.is_held()
        }
    });
    let held = within(WAIT_LIMIT, "a third term follows two lost terms", leading).await;
    assert!(held.expect("lead() failed"));
    assert_eq!(terms.into_inner(), 3);
}

/// A candidate retries during an outage, but returns a permanent error.
async fn waits_while_the_store_is_unavailable(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.all(&Fault::Refuse);
    let leading = client.lead(t.request(&key), |_term| async {});
    let recover = async {
        tokio::time::sleep(SLACK).await;
        client.all(&Fault::None);
    };
    let (led, ()) =
        tokio::join!(within(WAIT_LIMIT, "the candidate leads after the outage", leading), recover);
    led.expect("lead() failed");
    client.all(&Fault::Deny);
    let refused = client.lead(t.request(&key), |_term| async {}).await;
    assert!(matches!(refused, Err(Error::Permission(_))), "{refused:?}");
}

async fn stays_a_candidate_through_a_brief_denial(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.all(&Fault::Deny);
    let leading = client.lead(t.request(&key).ttl(t.long_ttl()).wait_forever(), |_term| async {});
    let recover = async {
        tokio::time::sleep(SLACK).await;
        client.all(&Fault::None);
    };
    let (led, ()) = tokio::join!(within(WAIT_LIMIT, "the candidate leads", leading), recover);
    led.expect("lead() failed");

    client.all(&Fault::Deny);
    let leading = client.lead(t.short_request(&key).wait_forever(), |_term| async {});
    let refused = within(WAIT_LIMIT, "a lasting denial is reported", leading).await;
    assert!(matches!(refused, Err(Error::Permission(_))), "{refused:?}");
}

async fn killed_leader_is_replaced(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    child.send(Instruction::Lead { id: "a".into(), request: t.child_request(&key) }).await;
    child.wait_for("a", "leading", WAIT_LIMIT).await;
    child.assert_excludes(&*client, t.short_request(&key), "the child is the leader").await;
    child.kill().await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let next = client.lead(t.short_request(&key), |_term| async {});
    within(limit, "a candidate replaces the killed leader", next).await.expect("lead() failed");
}

async fn paused_leader_stops_its_work_and_campaigns_again(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    child.send(Instruction::Lead { id: "a".into(), request: t.child_request(&key) }).await;
    let first = child.wait_for("a", "leading", WAIT_LIMIT).await;
    child.pause().await;
    let next = must_acquire(&*client, t.request(&key)).await;
    child.resume();
    child.wait_for("a", "stopped", SLACK * 2).await;
    assert_excludes([&next], &*client, t.short_request(&key), "the successor still holds the key")
        .await;
    release(&next).await;
    let again = child.wait_for("a", "leading", WAIT_LIMIT).await;
    if t.capabilities().has(Capability::Fenced) {
        assert_safe!(
            first.fence() < next.fence() && next.fence() < again.fence(),
            "fencing tokens do not increase across terms"
        );
    }
    child.kill().await;
}

async fn dropped_at_each_poll(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    for polls in 0..MAX_POLLS {
        let key = t.key("a");
        let section = CriticalSection::default();
        let leading = a.lead(t.request(&key).ttl(t.long_ttl()), |_term| async {
            let _inside = section.enter();
            tokio::task::yield_now().await;
        });
        let done = poll_times(leading, polls).await.cancel().is_some();
        assert!(section.is_empty(), "the leader's work was not dropped");
        let why = format!("cleanup of a leader dropped after {polls} polls");
        assert_no_leftovers(&t, &b, &key, Mode::Exclusive, &why).await;
        if done {
            return;
        }
    }
    panic!("not finished within {MAX_POLLS} polls");
}

async fn observer_sees_each_leader(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let observer = t.client().await;
    let mut leaders = observer.observe(Key::new(&key).expect("invalid key"));
    assert!(leaders.next().await.expect("request failed").is_none());
    for name in ["one", "two"] {
        let term = must_acquire(&*a, t.request(&key).label(name)).await;
        let stored = async {
            while a
                .inspect(term.key())
                .await
                .expect("request failed")
                .is_none_or(|h| h.fence != term.fence())
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        // Redis stores the fencing token shortly after the grant.
        within(WAIT_LIMIT, "the store has the fencing token", stored).await;
        let leader = within(
            MAX_POLL_INTERVAL + SLACK,
            "the observer reports the new leader",
            leaders.next(),
        )
        .await
        .expect("request failed");
        let leader = leader.expect("no leader was reported");
        assert_eq!((leader.label.as_deref(), leader.fence), (Some(name), term.fence()));
        let again = tokio::time::timeout(MAX_POLL_INTERVAL * 5 / 4, leaders.next()).await;
        assert!(again.is_err(), "the same leader was reported twice: {again:?}");
        release(&term).await;
    }
    let leader =
        within(MAX_POLL_INTERVAL + SLACK, "the observer reports the resignation", leaders.next())
            .await
            .expect("request failed");
    assert!(leader.is_none(), "{leader:?}");
}
