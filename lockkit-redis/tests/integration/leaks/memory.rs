//! Memory leaks in the client.

use conformance_tests::eventually;
use conformance_tests::servers::Redis;
use lockkit_core::DistributedLock;
use lockkit_redis::RedisLock;

use super::workload::contend;
use crate::helpers::single_server::*;

/// Returns a name long enough that leaking one per lock is measurable.
fn name(n: usize) -> String {
    format!("{n:0500}")
}

/// Returns the resident set size of this process, in bytes.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1024
}

async fn contended_pairs(holder: &RedisLock, rival: &RedisLock, names: std::ops::Range<usize>) {
    contend(holder, rival, names.map(|n| (name(n), long_lived(&name(n))))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn contended_locks_leak_no_client_memory() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    const PAIRS: usize = 6_000;
    let server = Redis::start().unwrap();
    let holder = client(&server, "");
    let rival = client(&server, "");
    contended_pairs(&holder, &rival, 0..PAIRS / 2).await;
    let middle = resident_bytes();
    contended_pairs(&holder, &rival, PAIRS / 2..PAIRS).await;
    let end = resident_bytes();
    println!("{} kB after {}, {} kB after {PAIRS}", middle / 1024, PAIRS / 2, end / 1024);
    // Leaking one name per lock would exceed this limit.
    let limit = PAIRS / 2 * 500 * 3 / 4;
    assert!(end <= middle + limit, "the client has grown from {middle} to {end} bytes");
    eventually(TEST_TIMEOUT, "no subscriptions", || {
        run_command(&server, &["PUBSUB", "CHANNELS"]).members().is_empty()
    })
    .await;
    for lock in [&holder, &rival] {
        let core = lock.core();
        assert_eq!((core.waiting(), core.cleaning_up()), (0, 0));
    }
}
