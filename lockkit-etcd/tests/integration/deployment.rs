//! Connect warnings and `servers` report the same deployment checks.

use conformance_tests::servers::Etcd;
use lockkit_core::{DistributedLock, LockExt, Require};

use crate::clients::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_revokes_live_leases_only_warns() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "op_timeout=9s&ttl=60s");
    Require::nothing().failover_safe().enforce(lock.core()).unwrap();
    lock.ping().await.unwrap();
    let warnings = lock.core().warnings();
    let status = lock.administer().servers().await.unwrap().remove(0);
    let version = status.version.as_ref().unwrap().split('.').map(|n| n.parse().unwrap_or(0));
    let version: Vec<u32> = version.collect();
    let is_affected = matches!(version[..], [3, 4, ..=30] | [3, 5, ..=12]);
    assert_eq!(has_warning(&lock, OLD_VERSION), is_affected, "{version:?}: {warnings:?}");
    let dangers: Vec<_> = status
        .warnings()
        .map(|each| format!("{} [lease-revocation]", each.text()).into())
        .collect();
    assert_eq!(warnings, dangers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_healthy_deployment_is_checked_once() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "op_timeout=9s&ttl=60s");
    for _ in 0..3 {
        lock.ping().await.unwrap();
        must_acquire(&lock, "k").await.release().await.unwrap();
    }
    assert_eq!(server.messages("Status").unwrap(), 1);
}
