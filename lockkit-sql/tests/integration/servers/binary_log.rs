//! With `binlog_format=MIXED`, MariaDB's default, a statement that is logged as text is logged even if it
//! changes no row, and then waits for the replicas.

use conformance_tests::servers::MariaDb;
use futures_util::future::join_all;
use lockkit_core::testing::batch_every_request;
use lockkit_core::{DistributedLock, LockExt};

use crate::common::server::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_try_is_not_logged_and_needs_no_replica() {
    const KEYS: [&str; 3] = ["a", "b", "c"];
    let primary = MariaDb::builder().binary_log().set("binlog-format", "MIXED").start().unwrap();
    let replica = primary.replica().unwrap();
    primary.make_semi_synchronous(&replica).unwrap();
    let url = format!("{}?ttl=10m&op_timeout=10s", primary.url());
    let holder = client(&url);
    let _held = join_all(KEYS.map(|key| grant(&holder, key))).await;

    let assert_refused = async || {
        let individual = client(&url);
        let batching = client(&url);
        batch_every_request(batching.core());
        for lock in [&individual, &batching, &individual, &batching] {
            lock.ping().await.unwrap();
            for result in join_all(KEYS.map(|key| lock.try_acquire(key).into_future())).await {
                assert!(result.unwrap().is_none());
            }
        }
        assert!(batching.core().batched_requests() > 0);
    };
    let position = || primary.sql("SHOW BINARY LOGS").unwrap();
    let before = position();
    assert_refused().await;
    assert_eq!(position(), before, "a refused try was logged");

    replica.sql("STOP REPLICA").unwrap();
    assert_refused().await;
}
