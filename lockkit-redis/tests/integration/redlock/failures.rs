//! Instances that crash, pause or lose their data.

use conformance_tests::eventually;
use conformance_tests::servers::Data;
use lockkit_core::LossReason;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_with_two_of_five_instances_killed() {
    let nodes = Nodes::start(5).unwrap();
    let client = redlock(&nodes, "");
    warm_up(&client).await;
    nodes[0].process().kill().unwrap();
    nodes[3].process().kill().unwrap();
    let alive = [&nodes[1], &nodes[2], &nodes[4]];
    let mut events = client.core().events();
    let (guard, took) = timed(client.acquire(Request::new("k").ttl(LONG_TTL / 20))).await;
    let guard = guard.unwrap();
    assert!(is_on_time(took, NO_STALL_LIMIT) && votes(alive, &guard) == 3, "{took:?}");
    wait_for_event(&mut events, "a renewal", renewed).await;
    wait_for_event(&mut events, "another renewal", renewed).await;
    assert!(guard.is_held());
    let (released, took) = timed(guard.release()).await;
    released.unwrap();
    assert!(is_on_time(took, NO_STALL_LIMIT) && count_with_key(alive, "k") == 0, "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_five_paused_instances_cause_no_delay() {
    let nodes = Nodes::start(5).unwrap();
    let client = redlock(&nodes, "");
    let rival = redlock(&nodes, "");
    warm_up(&client).await;
    warm_up(&rival).await;
    nodes[1].process().stop().unwrap();
    nodes[2].process().stop().unwrap();
    for _ in 0..3 {
        let mut events = client.core().events();
        let (guard, took) = timed(client.acquire(Request::new("k").ttl(LONG_TTL / 10))).await;
        let guard = guard.unwrap();
        assert!(is_on_time(took, NO_STALL_LIMIT), "{took:?} to acquire");
        let (busy, took) = timed(rival.try_acquire("k")).await;
        assert!(
            busy.unwrap().is_none() && is_on_time(took, NO_STALL_LIMIT),
            "{took:?} to report the lock as held"
        );
        wait_for_event(&mut events, "a renewal", renewed).await;
        assert!(guard.is_held());
        let (released, took) = timed(guard.release()).await;
        released.unwrap();
        assert!(is_on_time(took, NO_STALL_LIMIT), "{took:?} to release");
    }
    nodes[1].process().resume().unwrap();
    nodes[2].process().resume().unwrap();
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_does_not_recreate_a_claim_on_an_emptied_instance() {
    let nodes = Nodes::start(5).unwrap();
    let client = redlock(&nodes, "");
    let rival = redlock(&nodes, "");
    warm_up(&client).await;
    let mut events = client.core().events();
    let request = Request::new("k").ttl(LONG_TTL / 15).op_timeout(PROMPTLY);
    let guard = client.acquire(request).await.unwrap();
    eventually(TEST_TIMEOUT, "all votes", || votes(nodes.iter(), &guard) == 5).await;
    nodes[0].process().restart(Data::Emptied).unwrap();
    for _ in 0..3 {
        wait_for_event(&mut events, "a renewal", renewed).await;
        assert!(guard.is_held() && rival.try_acquire("k").await.unwrap().is_none());
        assert!(!stores_claim(&nodes[0], &guard));
    }
    // Empty a second instance. Three of five still store the claim.
    nodes[4].process().restart(Data::Emptied).unwrap();
    wait_for_event(&mut events, "a renewal", renewed).await;
    wait_for_event(&mut events, "a renewal", renewed).await;
    assert!(guard.is_held() && rival.try_acquire("k").await.unwrap().is_none());
    guard.release().await.unwrap();
    wait_until_empty(&nodes).await;
}

/// If a claim has a minimal majority and one of those instances loses its data, the holder finds out
/// before a second client can acquire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_majority_is_reported_within_the_grace_period() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    let rival = redlock(&nodes, "");
    warm_up(&rival).await;
    nodes[2].process().kill().unwrap();
    let ttl = Duration::from_secs(6);
    let guard = client.acquire(Request::new("k").ttl(ttl)).await.unwrap();
    assert_eq!(votes(&nodes[..2], &guard), 2);
    let before = rival.try_acquire("k").await.unwrap();
    assert!(before.is_none(), "the lock should still be held");
    nodes[1].process().restart(Data::Emptied).unwrap();
    nodes[2].process().start_again(Data::Emptied).unwrap();
    let second = rival.acquire(Request::new("k").ttl(ttl).timeout(TEST_TIMEOUT)).await.unwrap();
    let lost = guard.loss().expect("two clients hold the lock");
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    // The first holder's cleanup must not affect its successor.
    assert!(!client.close(TEST_TIMEOUT).await || second.is_held());
    assert!(second.is_held() && votes(nodes.iter(), &second) >= 2);
    second.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_reaches_a_paused_instance_after_it_resumes() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    warm_up(&client).await;
    let guard = client.acquire(Request::new("k").ttl(LONG_TTL)).await.unwrap();
    eventually(TEST_TIMEOUT, "all votes", || votes(nodes.iter(), &guard) == 3).await;
    nodes[2].process().stop().unwrap();
    let (released, took) = timed(guard.release()).await;
    released.unwrap();
    assert!(is_on_time(took, NO_STALL_LIMIT), "{took:?}");
    // Let the initial release requests time out.
    tokio::time::sleep(Duration::from_secs(3)).await;
    nodes[2].process().resume().unwrap();
    within(LONG_TTL / 6, "no keys", wait_until_empty(&nodes)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_executed_after_the_release_leaves_no_claim() {
    for wait in [Duration::ZERO, Duration::from_secs(3)] {
        let nodes = Nodes::start(3).unwrap();
        let client = redlock(&nodes, "");
        warm_up(&client).await;
        nodes[2].process().stop().unwrap();
        let (guard, took) = timed(client.acquire(Request::new("k").ttl(LONG_TTL))).await;
        assert!(is_on_time(took, NO_STALL_LIMIT), "{took:?}");
        guard.unwrap().release().await.unwrap();
        assert!(client.try_acquire(Request::new("k").ttl(LONG_TTL)).await.unwrap().is_some());
        tokio::time::sleep(wait).await;
        nodes[2].process().resume().unwrap();
        within(LONG_TTL / 6, "no keys", wait_until_empty(&nodes)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_errors_name_each_failed_instance() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    warm_up(&client).await;
    let guard = client.acquire(Request::new("k").ttl(LONG_TTL / 20)).await.unwrap();
    nodes[0].process().kill().unwrap();
    nodes[1].process().stop().unwrap();
    let names = [&nodes[0], &nodes[1]].map(|node| node.address().to_string());
    let (failed, took) = timed(client.try_acquire("other")).await;
    let text = failed.unwrap_err().to_string();
    assert!(
        names.iter().all(|name| text.contains(name)) && took < TEST_TIMEOUT,
        "{took:?}: {text}"
    );
    let text = client.ping().await.unwrap_err().to_string();
    assert!(names.iter().all(|name| text.contains(name)), "{text}");
    let lost =
        strictly_within(LONG_TTL / 20 + PROMPTLY, "the loss is reported", guard.lost()).await;
    assert!(matches!(lost.reason, LossReason::Expired { last_error: Some(_) }), "{lost}");
    nodes[1].process().resume().unwrap();
    within(TEST_TIMEOUT, "no keys", wait_until_empty(&nodes[1..])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_that_refuses_writes_is_passed_over() {
    let nodes = Nodes::start(3).unwrap();
    let primary = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let demote = format!("REPLICAOF 127.0.0.1 {}", primary.local_addr().unwrap().port());
    let run = |line: &str| nodes[0].command(&line.split(' ').collect::<Vec<_>>()).unwrap();
    for (refuse, accept) in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
        ("CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0"),
        (&demote, "REPLICAOF NO ONE"),
        ("CLIENT PAUSE 60000 WRITE", "CLIENT UNPAUSE"),
    ] {
        run(refuse);
        let client = redlock(&nodes, "");
        client.ping().await.unwrap_or_else(|error| panic!("{refuse}: {error}"));
        let guard = client.acquire(refuse).await.unwrap();
        guard.extend().await.unwrap();
        guard.release().await.unwrap();
        run(accept);
    }
}
