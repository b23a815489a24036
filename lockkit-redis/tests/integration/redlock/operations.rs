//! Basic operations: release, renewal, shared locks, `min_hold`, inspection and forced release.

use conformance_tests::eventually;
use lockkit_core::{Claim, Deadline, Error, Key, Mode, Renewal, Which};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releasing_a_lost_claim_returns_promptly_and_clears_all_instances() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    warm_up(&client).await;
    let ttl = Duration::from_millis(600);
    let guard = client.acquire(Request::new("k").ttl(ttl).renew(false)).await.unwrap();
    within(TEST_TIMEOUT, "the loss is reported", guard.lost()).await;
    let (released, took) = timed(guard.release()).await;
    assert!(
        matches!(released, Err(Error::Lost(_))) && is_on_time(took, NO_STALL_LIMIT),
        "{took:?} {released:?}"
    );
    wait_until_empty(&nodes).await;
    // Delete the claim from a majority. "Not found" is a definite response, so the release is not
    // retried.
    let guard = client.acquire(Request::new("k").ttl(LONG_TTL)).await.unwrap();
    eventually(TEST_TIMEOUT, "all votes", || votes(nodes.iter(), &guard) == 3).await;
    delete_lock(&nodes[0], "k");
    delete_lock(&nodes[1], "k");
    let (released, took) = timed(guard.release()).await;
    assert!(
        matches!(released, Ok(()) | Err(Error::Lost(_))) && is_on_time(took, NO_STALL_LIMIT),
        "{took:?}"
    );
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_does_not_recreate_an_expired_claim() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    let other = redlock(&nodes, "");
    let ttl = Duration::from_millis(500);
    let key = Key::new("k").unwrap();
    let mut contender = client.contend(Claim::new(key, Mode::Exclusive, ttl));
    let core = client.core().clone();
    let attempt = core.run(async move {
        let result = contender.attempt(lockkit_core::Stage::Try, Deadline::after(PROMPTLY)).await?;
        assert!(matches!(result, lockkit_core::Attempt::Granted { .. }));
        Ok(contender)
    });
    let mut contender = attempt.await.unwrap();
    eventually(TEST_TIMEOUT, "the claim expires", || count_with_key(nodes.iter(), "k") == 0).await;
    other.acquire("k").await.unwrap().release().await.unwrap();
    let renewed = core.run(async move { contender.renew(Deadline::after(PROMPTLY)).await });
    assert!(matches!(renewed.await.unwrap(), Renewal::Gone));
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_readers_do_not_starve_a_writer() {
    let nodes = Nodes::start(3).unwrap();
    let a = redlock(&nodes, "");
    let b = redlock(&nodes, "");
    let writer = redlock(&nodes, "");
    let mut reader = a.shared("k").await.unwrap();
    let waiting = spawn_waiter(&writer, "k");
    let start = Instant::now();
    // Keep readers overlapping until the writer's intent marker blocks them.
    let mut turn = 0;
    while !waiting.is_finished() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the writer starves");
        turn += 1;
        let client = if turn % 2 == 0 { &a } else { &b };
        let request = Request::new("k").timeout(Duration::from_millis(60));
        match client.shared(request).await {
            Ok(next) => std::mem::replace(&mut reader, next).release().await.unwrap(),
            Err(_) => {
                reader.release().await.unwrap();
                break;
            }
        }
    }
    let guard = within(LONG_TTL / 6, "the writer", waiting).await.unwrap();
    guard.release().await.unwrap();
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_instances_enforce_min_hold() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    let other = redlock(&nodes, "");
    let min_hold = Duration::from_millis(900);
    let start = Instant::now();
    let guard = client.acquire(Request::new("k").ttl(LONG_TTL).min_hold(min_hold)).await.unwrap();
    guard.release().await.unwrap();
    drop((guard, client));
    let next = other.acquire(Request::new("k").timeout(TEST_TIMEOUT)).await.unwrap();
    let took = start.elapsed();
    assert!(took >= min_hold && is_on_time(took, min_hold + PROMPTLY), "{took:?}");
    next.release().await.unwrap();
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspect_and_force_release_use_a_majority() {
    let nodes = Nodes::start(5).unwrap();
    let client = redlock(&nodes, "");
    let other = redlock(&nodes, "");
    let key = Key::new("k").unwrap();
    assert!(other.inspect(&key).await.unwrap().is_none());
    // A value on a minority of the instances is not a holder.
    store_foreign_lock(&nodes[0], "k");
    assert!(other.inspect(&key).await.unwrap().is_none());
    nodes[4].process().kill().unwrap();
    let guard = client.acquire(Request::new("k").label("job:7").ttl(LONG_TTL / 10)).await.unwrap();
    assert!(guard.fence().is_none());
    let info = other.inspect(&key).await.unwrap().unwrap();
    assert_eq!((info.token, info.label.as_deref()), (Some(guard.token()), Some("job:7")));
    let start = Instant::now();
    loop {
        let busy = other.acquire(Request::new("k").timeout(PROMPTLY)).await.unwrap_err();
        let Error::NotAcquired(busy) = busy else { panic!("{busy}") };
        match busy.holder.and_then(|holder| holder.token) {
            Some(token) => break assert_eq!(token, guard.token()),
            // If other instances respond late, the error can describe the foreign value instead.
            // Retry.
            None => {
                assert!(start.elapsed() < TEST_TIMEOUT, "the error never identified the holder");
            }
        }
    }
    let unknown_token = Which::Token(lockkit_core::Token::new());
    assert!(!other.force_release(&key, unknown_token).await.unwrap() && guard.is_held());
    assert!(other.force_release(&key, Which::Token(guard.token())).await.unwrap());
    strictly_within(LONG_TTL / 30 + PROMPTLY, "the loss is reported", guard.lost()).await;
    assert_eq!(count_with_key(&nodes[..4], "k"), 1);
}
