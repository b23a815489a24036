//! Regression tests for bugs known from other etcd clients. IDs such as `ETC-01` refer to
//! `conformance-tests/CASES.md`.

mod members;
mod queue;
mod streams;

use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::Etcd;
use lockkit_core::Request;

const KEY: &str = "order:lock:1001";

/// The time limit for a step that should complete immediately.
const PROMPTLY: Duration = Duration::from_secs(2);

/// Polls so rarely that a prompt grant must be the result of a notification.
const RARE_POLLS: &str = "ttl=30s&poll_min=25s&poll_max=25s";

fn long_wait(key: &str) -> Request {
    Request::new(key).timeout(Duration::from_secs(40))
}

/// Waits until `KEY` has `count` claims, including the holder.
async fn wait_for_queue_len(server: &Etcd, count: usize) {
    let claims = || server.keys(format!("{}{KEY}/", crate::clients::PREFIX)).unwrap().len();
    eventually(Strict(PROMPTLY * 5), "the expected queue length", || claims() == count).await;
}
