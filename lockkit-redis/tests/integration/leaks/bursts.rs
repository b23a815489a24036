//! A burst of acquires needs little more memory than its locks.

use std::sync::Arc;

use conformance_tests::eventually;
use conformance_tests::servers::Redis;
use lockkit_core::LockExt;
use tokio::task::JoinSet;

use crate::helpers::single_server::*;

const TASKS: usize = 1000;
const LOCKS_PER_TASK: usize = 50;
const MAX_BYTES_PER_LOCK: usize = 5000;

/// Returns the peak of this process's resident set size, in bytes.
fn peak_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1024
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn a_burst_of_acquires_has_a_bounded_peak() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let server = Redis::start().unwrap();
    let lock = Arc::new(client(&server, "ttl=10m&op_timeout=30s&timeout=60s"));
    lock.acquire("first").await.unwrap().release().await.unwrap();
    let before = peak_bytes();
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let lock = Arc::clone(&lock);
        tasks.spawn(async move {
            let mut guards = Vec::new();
            for number in 0..LOCKS_PER_TASK {
                guards.push(lock.acquire(format!("{task}:{number}")).await.unwrap());
            }
            guards
        });
    }
    let _guards = tasks.join_all().await;

    let without_token = "for _, key in ipairs(redis.call('KEYS', '*:*')) do \
        local value = redis.pcall('GET', key) \
        if type(value) == 'string' and value:find('^%x+:t:') then return {key} end end return {}";
    eventually(TEST_TIMEOUT, "every fencing token is stored", || {
        run_command(&server, &["EVAL", without_token, "0"]).members().is_empty()
    })
    .await;
    let per_lock = (peak_bytes() - before) / (TASKS * LOCKS_PER_TASK);
    assert!(per_lock <= MAX_BYTES_PER_LOCK, "the peak was {per_lock} bytes per lock");
}
