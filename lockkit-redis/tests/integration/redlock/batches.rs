//! Concurrent renewals share a script call, and each claim still needs its own majority.

use conformance_tests::eventually;
use lockkit_core::{Attempt, Claim, Contender, Deadline, Key, Mode, Stage};

use super::*;
use crate::batches::{remaining_ttl, renew_all, script_calls};

/// Holds the keys `0`, `1` and so on, on all instances.
async fn hold(nodes: &Nodes, count: usize) -> (RedisLock, Vec<Box<dyn Contender>>) {
    let client = redlock(nodes, "");
    let mut holders = Vec::new();
    for n in 0..count {
        let key = Key::new(n.to_string()).unwrap();
        let mut holder = client.contend(Claim::new(key, Mode::Exclusive, LONG_TTL * 10));
        let attempt = holder.attempt(Stage::Try, Deadline::after(TEST_TIMEOUT)).await.unwrap();
        assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
        holders.push(holder);
    }
    let is_stored = || nodes.iter().all(|node| count_keys(node) == count);
    eventually(TEST_TIMEOUT, "all instances store the claims", is_stored).await;
    (client, holders)
}

#[tokio::test]
async fn concurrent_renewals_share_a_script_call() {
    const CLAIMS: usize = 100;
    let nodes = Nodes::start(3).unwrap();
    let (_client, holders) = hold(&nodes, CLAIMS).await;
    for node in nodes.iter() {
        node.command(&["PEXPIRE", "lockkit:7", "60000"]).unwrap();
        node.command(&["CONFIG", "RESETSTAT"]).unwrap();
    }
    assert_eq!(renew_all(holders, TEST_TIMEOUT).await, [Some(true); CLAIMS]);
    let extended = nodes.iter().filter(|node| remaining_ttl(node, "7") > LONG_TTL * 2).count();
    assert!(extended >= 2, "extended on {extended} instances");
    for node in nodes.iter() {
        let calls = script_calls(node);
        assert!(calls <= 20, "{calls} script calls for {CLAIMS} renewals");
    }
}

#[tokio::test]
async fn each_claim_of_a_batch_needs_its_own_majority() {
    let nodes = Nodes::start(3).unwrap();
    let (_client, holders) = hold(&nodes, 5).await;
    delete_lock(&nodes[0], "1");
    let rival = format!("{}:f:1:", "a".repeat(32));
    for node in &nodes[1..] {
        delete_lock(node, "2");
        node.command(&["SET", "lockkit:3", &rival, "PX", "60000"]).unwrap();
        delete_lock(node, "4");
        node.command(&["RPUSH", "lockkit:4", "not a lock"]).unwrap();
    }
    let extended = renew_all(holders, TEST_TIMEOUT).await;
    assert_eq!(extended, [true, true, false, false, false].map(Some));
    assert_eq!((count_with_key(&nodes[..1], "1"), count_with_key(&nodes[1..], "2")), (0, 0));
    assert!(remaining_ttl(&nodes[1], "3") <= LONG_TTL * 2, "extended the rival's claim");
}

#[tokio::test]
async fn an_undecided_claim_does_not_fail_its_batch() {
    let nodes = Nodes::start(3).unwrap();
    let (_client, holders) = hold(&nodes, 3).await;
    delete_lock(&nodes[0], "1");
    nodes[2].process().stop().unwrap();
    assert_eq!(renew_all(holders, Duration::from_secs(3)).await, [Some(true), None, Some(true)]);
}
