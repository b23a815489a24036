//! No request that extends a claim succeeds without a majority.

use std::time::Duration;

use conformance_tests::servers::EtcdCluster;
use lockkit_core::{Attempt, Claim, Deadline, DistributedLock, Key, Mode, Stage};

use crate::batches::{LIMIT, hold, renew_all};
use crate::clients::*;

/// The leader still acknowledges keep-alives until it notices that its followers are gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_followers_extends_no_claim() {
    const TTL: Duration = Duration::from_secs(60);
    let cluster = EtcdCluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    let lock = client(&[cluster.members()[leader].address()], "");
    let mut holders = hold(&lock, 2, TTL).await;
    let [renewing, lingering] = &mut holders[..] else { unreachable!() };
    renewing.renew(Deadline::after(LIMIT)).await.unwrap();
    let claim = || Claim::new(Key::new("detached").unwrap(), Mode::Exclusive, TTL);
    let first = claim();
    let tokens = [first.token];
    let mut detached = lock.contend(first);
    let mut resuming = lock.contend(claim());
    assert!(matches!(
        detached.attempt(Stage::Try, Deadline::after(LIMIT)).await,
        Ok(Attempt::Granted { .. })
    ));
    detached.linger(TTL, Deadline::after(LIMIT)).await.unwrap();

    let batching = unprefixed_client(&cluster.members()[leader], "");
    let mut batch = hold(&batching, 3, TTL).await;
    assert!(renew_all(&mut batch).await.is_empty());
    let [a, b, c] = &mut batch[..] else { unreachable!() };

    for next in [1, 2] {
        cluster.members()[(leader + next) % 3].process().kill().unwrap();
    }
    let timeout = Duration::from_secs(1);
    let (renewal, linger, resume, a, b, c) = tokio::join!(
        renewing.renew(Deadline::after(timeout)),
        lingering.linger(TTL, Deadline::after(timeout)),
        resuming.resume(&tokens, Deadline::after(timeout)),
        a.renew(Deadline::after(timeout)),
        b.renew(Deadline::after(timeout)),
        c.renew(Deadline::after(timeout)),
    );
    renewal.expect_err("a renewal was reported");
    for renewal in [a, b, c] {
        renewal.expect_err("a renewal was reported for a batch");
    }
    linger.expect_err("`min_hold` was reported");
    resume.expect_err("a resume was reported");
}
