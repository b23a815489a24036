//! `once`: of several instances that start a job at about the same time, one runs it.

use std::time::Duration;

use lockkit_core::{BootInstant, LeaseKind, LockExt, LossReason, Request};

use crate::cases::case::case_group;
use crate::fixture::check::{assert_safe, expect_lost, sleep_until, timed, within};
use crate::fixture::child::Instruction;
use crate::fixture::context::{Client, NORMAL_TTL, OP_TIMEOUT, SLACK, Test, WAIT_LIMIT};
use crate::fixture::critical_section::CriticalSection;
use crate::fixture::simulated::now;
use crate::fixture::timing::stretched;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "once";
    one_instance_runs_it safety;
    clocks_may_differ_by_less_than_half_a_period;
    waiter_does_not_repeat_the_job;
    waiter_takes_over_from_a_killed_instance [Processes];
    warns_if_it_cannot_outlive_the_process;
    hanging_job_ends_with_its_period engine;
    cancelled_job_counts_for_its_period;
    panicked_job_counts_for_its_period engine;
    paused_instance_stops_its_job [Processes Expires];
}

/// Half of the job's period: longer than a short-lived claim can last, even on a busy machine.
fn half_period(t: &Test) -> Duration {
    t.short_ttl() + t.granularity() + SLACK
}

/// Extra time for a waiter that must outlast a short-lived claim. A store's expiry granularity is
/// an upper bound, so it already provides some.
fn takeover_slack(t: &Test) -> Duration {
    SLACK.saturating_sub(t.granularity())
}

/// Returns the `Request` for a job. `once` derives the options not set here from the period.
fn job_request(key: &str) -> Request {
    Request::new(key).ttl(stretched(NORMAL_TTL)).op_timeout(stretched(OP_TIMEOUT))
}

async fn one_instance_runs_it(t: Test) {
    let (key, half_period) = (t.key("a"), half_period(&t));
    let clients = t.warm_clients(5, t.normal_ttl()).await;
    let start = now();
    let instances = clients.into_iter().zip(0..).map(|(client, index)| {
        let request = job_request(&key);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(10) * index).await;
            client.once(request, half_period * 2, |_guard| async { now().since(start) }).await
        })
    });
    let mut outcomes = Vec::new();
    for instance in instances.collect::<Vec<_>>() {
        outcomes.push(instance.await.expect("task panicked"));
    }

    // An instance that is delayed until the first claim has ended may run the job again. Stores round
    // expiries to milliseconds.
    let held_for = half_period.min(t.lease_validity(t.normal_ttl())) - Duration::from_millis(2);
    let early = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Some(at)) if *at < held_for));
    assert!(early.count() <= 1, "the job ran twice within {held_for:?}: {outcomes:?}");

    let ran = outcomes.into_iter().filter_map(|outcome| outcome.expect("once() failed")).count();
    assert_eq_unless_starved!(ran, 1, "exactly one of five instances must run the job");
}

async fn clocks_may_differ_by_less_than_half_a_period(t: Test) {
    let (key, half_period, clients) =
        (t.key("a"), half_period(&t), t.warm_clients(3, t.normal_ttl()).await);
    let run =
        |index: usize| clients[index].once(job_request(&key), half_period * 2, |_guard| async {});
    let mut start = now();
    assert!(run(0).await.expect("once() failed").is_some());
    assert!(
        run(1).await.expect("once() failed").is_none(),
        "a slightly late instance repeated the job"
    );
    sleep_until(start + half_period * 3 / 4).await;
    if run(1).await.expect("once() failed").is_some() {
        // This is correct only if a delay made the instance late by half of the period. Stores
        // round expiries to milliseconds.
        let late = now().since(start);
        assert_safe!(
            late + Duration::from_millis(2) >= half_period,
            "an instance late by only {late:?} repeated the job"
        );
        start = now();
    }
    sleep_until(start + half_period * 2 - t.short_ttl() / 2).await;
    assert!(
        run(2).await.expect("once() failed").is_some(),
        "an instance that was early for the next period skipped the job"
    );
}

async fn waiter_does_not_repeat_the_job(t: Test) {
    let (key, half_period, clients) = (t.key("a"), half_period(&t), t.clients(2).await);
    let started = tokio::sync::Notify::new();
    let job = |_guard| {
        started.notify_one();
        tokio::time::sleep(Duration::from_millis(50))
    };
    let first = clients[0].once(job_request(&key), half_period * 2, job);
    let second = async {
        started.notified().await;
        let timeout = half_period / 2;
        let request = job_request(&key).timeout(timeout);
        let (took, outcome) = timed(clients[1].once(request, half_period * 2, job)).await;
        assert!(outcome.expect("once() failed").is_none(), "the waiter repeated the job");
        assert_safe!(took >= timeout, "waited only {took:?} of {timeout:?}");
    };
    let (first, ()) = tokio::join!(first, second);
    assert!(first.expect("once() failed").is_some());
}

async fn waiter_takes_over_from_a_killed_instance(t: Test) {
    let (key, half_period, client, mut child) =
        (t.key("a"), half_period(&t) + takeover_slack(&t), t.client().await, t.child().await);
    let mut request = t.child_request(&key);
    request.min_hold = half_period;
    child.acquire("a", request).await;
    child.kill().await;
    let request =
        job_request(&key).min_hold(half_period).timeout(half_period - Duration::from_millis(20));
    let run = client.once(request, half_period * 2, |_guard| async {});
    let run = within(WAIT_LIMIT, "a waiter takes over from the killed instance", run).await;
    assert!(run.expect("once() failed").is_some(), "the waiter skipped the job");
}

async fn warns_if_it_cannot_outlive_the_process(t: Test) {
    let (key, client) = (t.key("a"), t.client().await);
    let request = job_request(&key).min_hold(Duration::from_millis(1));
    let run = client.once(request, WAIT_LIMIT, |_guard| async {}).await;
    assert!(run.expect("once() failed").is_some());
    let warnings = client.core().warnings();
    let warned = warnings.iter().any(|warning| warning.contains("`once`"));
    assert_eq!(warned, t.capabilities().lease != LeaseKind::Expires, "{warnings:?}");
}

async fn hanging_job_ends_with_its_period(t: Test) {
    let (key, client) = (t.key("a"), t.warm_client(t.normal_ttl()).await);
    let period = t.short_ttl() * 3 / 2;
    let job = client.once(job_request(&key), period, |_guard| std::future::pending::<()>());
    let (took, outcome) = timed(within(period + SLACK, "the hanging job is stopped", job)).await;
    let lost = expect_lost(outcome, "a job that hangs");
    assert!(matches!(lost.reason, LossReason::MaxHold), "{lost:?}");
    assert_safe!(
        took + Duration::from_millis(50) >= period,
        "stopped after {took:?} of {period:?}"
    );
}

/// A job that has started counts for its period however it ends, because it may be partly done.
async fn assert_period_is_used(t: &Test, key: &str, start: BootInstant, others: &[Client]) {
    let half_period = half_period(t);
    let skipped = others[0].once(job_request(key), half_period * 2, |_guard| async {}).await;
    assert!(skipped.expect("once() failed").is_none(), "the job ran twice in one period");
    sleep_until(start + half_period * 2 - t.short_ttl() / 2).await;
    let next = others[1].once(job_request(key), half_period * 2, |_guard| async {}).await;
    assert!(next.expect("once() failed").is_some(), "the job was skipped in the next period");
}

async fn cancelled_job_counts_for_its_period(t: Test) {
    let (key, half_period, clients) =
        (t.key("a"), half_period(&t), t.warm_clients(3, t.normal_ttl()).await);
    let (sender, started) = tokio::sync::oneshot::channel();
    let start = now();
    tokio::select! {
        ended = clients[0].once(job_request(&key), half_period * 2, |_guard| async {
            let _ = sender.send(());
            std::future::pending::<()>().await;
        }) => panic!("the hanging job returned: {ended:?}"),
        signal = started => signal.expect("the job did not start"),
    }
    assert_period_is_used(&t, &key, start, &clients[1..]).await;
}

async fn panicked_job_counts_for_its_period(t: Test) {
    let (key, half_period, clients) =
        (t.key("a"), half_period(&t), t.warm_clients(3, t.normal_ttl()).await);
    let (client, request) = (Client::clone(&clients[0]), job_request(&key));
    let start = now();
    let job = tokio::spawn(async move {
        client
            .once(request, half_period * 2, |_guard| async { panic!("deliberate panic") })
            .await
            .map(drop)
    });
    assert!(job.await.expect_err("the task should panic").is_panic());
    assert_period_is_used(&t, &key, start, &clients[1..]).await;
}

async fn paused_instance_stops_its_job(t: Test) {
    let (key, half_period, client, mut child) =
        (t.key("a"), half_period(&t) + takeover_slack(&t), t.client().await, t.child().await);
    let period = half_period * 4;
    child.send(Instruction::Once { id: "a".into(), period, request: t.child_request(&key) }).await;
    child.wait_for("a", "running", WAIT_LIMIT).await;
    child.pause().await;
    let section = CriticalSection::default();
    let request =
        job_request(&key).min_hold(half_period).timeout(half_period - Duration::from_millis(20));
    let run = client.once(request, period, |_guard| async {
        let _inside = section.enter();
        child.resume();
        child.wait_for("a", "stopped", SLACK * 2).await;
        child.wait_for("a", "ended", WAIT_LIMIT).await.detail
    });
    let ended = within(WAIT_LIMIT, "a waiter takes over from the paused instance", run).await;
    assert_eq!(
        ended.expect("once() failed").as_deref(),
        Some("lost"),
        "the paused instance must report a loss"
    );
    child.kill().await;
}
