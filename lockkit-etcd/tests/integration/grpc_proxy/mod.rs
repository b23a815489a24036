//! Locks behind `etcd grpc-proxy`, which sends keep-alives on its own schedule, caches reads and
//! assigns its own watch IDs.

mod server;

use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::Etcd;
use lockkit_core::{BootInstant, Deadline, DistributedLock, Key, LockExt, Renewal, Request};
use lockkit_etcd::EtcdLock;
use tokio::time::timeout;

use crate::batches::{LIMIT, hold};
use crate::clients::*;
use server::GrpcProxy;

/// Connects through `proxy`, and waits until it serves requests.
async fn proxied_client(proxy: &GrpcProxy, params: &str) -> EtcdLock {
    client(&[proxy.address], "op_timeout=9s&ttl=60s").ping().await.unwrap();
    client(&[proxy.address], params)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_held_for_longer_than_their_ttl() {
    const TTL: Duration = Duration::from_secs(4);
    let server = Etcd::start().unwrap();
    let proxy = GrpcProxy::start(&server);
    // The first client renews individually, and the second in batches.
    let one = proxied_client(&proxy, "ttl=4s").await;
    let many = client(&[proxy.address], "ttl=4s");
    let mut guards = vec![must_acquire(&one, "alone").await];
    for n in 0..4 {
        guards.push(must_acquire(&many, format!("k{n}")).await);
    }
    let end = BootInstant::now() + TTL * 2;
    let renewed = || {
        guards.iter().for_each(|guard| assert!(guard.is_held(), "{:?}", guard.loss()));
        guards.iter().all(|guard| guard.deadline().is_some_and(|at| at > end))
    };
    eventually(Strict(LIMIT), "all claims are renewed beyond two TTLs", renewed).await;
    for guard in guards {
        guard.release().await.unwrap();
    }
}

/// The proxy extends a lease by itself for as long as a keep-alive stream is open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_expires_after_its_deadline_and_is_not_extended_without_renewals() {
    const TTL: Duration = Duration::from_secs(4);
    let server = Etcd::start().unwrap();
    let proxy = GrpcProxy::start(&server);
    let lock = proxied_client(&proxy, "").await;
    let mut holder = hold(&lock, 1, TTL).await.remove(0);
    let Ok(Renewal::Extended(lease)) = holder.renew(Deadline::after(LIMIT)).await else {
        panic!("not renewed")
    };
    let keep_alives = server.messages("LeaseKeepAlive").unwrap();
    eventually(Strict(LIMIT), "the lease expires", || server.keys(PREFIX).unwrap().is_empty())
        .await;
    assert!(BootInstant::now() >= lease.sent + lease.ttl, "the key was free before the deadline");
    // The proxy repeats a keep-alive whose response is slow, which may arrive after the count.
    let later = server.messages("LeaseKeepAlive").unwrap() - keep_alives;
    assert!(later <= 1, "the proxy sent {later} keep-alives after the last renewal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_waiter_is_notified_of_its_own_release() {
    let server = Etcd::start().unwrap();
    let proxy = GrpcProxy::start(&server);
    let lock = proxied_client(&proxy, "ttl=600s&poll_min=300s&poll_max=300s").await;
    let direct = client(&[server.address()], "");
    // The proxy has watches of its own.
    let any = || server.watchers().unwrap() > 0;
    eventually(Strict(LIMIT), "the proxy watches the leader", any).await;
    for _ in 0..2 {
        let mut queues = Vec::new();
        for name in ["a", "b", "c"] {
            let guard = must_acquire(&direct, name).await;
            let watches = server.messages("Watch").unwrap();
            let waiter = tokio::spawn(lock.acquire(Request::new(name).timeout(LIMIT * 3)));
            eventually(Strict(LIMIT), "a new watch", || {
                server.messages("Watch").unwrap() > watches
            })
            .await;
            queues.push((guard, waiter));
        }
        for (guard, waiter) in queues {
            guard.release().await.unwrap();
            let next = timeout(LIMIT / 2, waiter).await.expect("the waiter was not notified");
            next.unwrap().unwrap().release().await.unwrap();
        }
    }
}

/// The proxy's cache misses writes that bypass it, but serves only serializable reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_see_writes_that_bypass_the_proxy() {
    let server = Etcd::start().unwrap();
    let proxy = GrpcProxy::start(&server);
    let lock = proxied_client(&proxy, "").await;
    let direct = client(&[server.address()], "");
    let key = Key::new("a").unwrap();
    for _ in 0..2 {
        let guard = must_acquire(&direct, "a").await;
        assert_eq!(lock.inspect(&key).await.unwrap().unwrap().fence, guard.fence());
        assert_eq!(lock.list("", None).await.unwrap().keys.len(), 1);
        assert!(lock.try_acquire("a").await.unwrap().is_none());
        guard.release().await.unwrap();
        assert!(lock.inspect(&key).await.unwrap().is_none());
        assert!(lock.list("", None).await.unwrap().keys.is_empty());
    }
    let mut holder = hold(&lock, 1, LIMIT * 3).await.remove(0);
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await, Ok(Renewal::Extended(_))));
    assert!(server.delete(server.keys(PREFIX).unwrap().remove(0).key).unwrap());
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await, Ok(Renewal::Gone)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diagnostics_identify_the_proxy() {
    let server = Etcd::start().unwrap();
    let proxy = GrpcProxy::start(&server);
    let lock = proxied_client(&proxy, "").await;
    assert!(lock.administer().members().await.unwrap().is_empty(), "the proxy is not a member");
    for (lock, expected) in [
        (lock, (1, 0)),
        (client(&[proxy.address], "ttl=3s&op_timeout=1s"), (1, 1)),
        (client(&[server.address()], "ttl=3s&op_timeout=1s"), (0, 0)),
    ] {
        let status = lock.administer().servers().await.unwrap().remove(0);
        let about_proxy = status.findings.iter().filter(|each| each.topic == "proxy");
        let (warnings, details): (Vec<_>, Vec<_>) = about_proxy.partition(|each| each.is_warning());
        assert_eq!((details.len(), warnings.len()), expected, "{status:?}");
    }
}

mod current_servers {
    use super::*;

    /// etcd 3.7 rejects the proxy's keep-alives, which carry no auth token. After about six
    /// seconds, the proxy acknowledges them nevertheless.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "full tier: current-servers"]
    async fn a_keep_alive_that_only_the_proxy_acknowledges_does_not_count() {
        let server = Etcd::builder().user("app", "secret", PREFIX).start().unwrap();
        let proxy = GrpcProxy::start(&server);
        let lock = client(&[proxy.address], "username=app&password=secret&op_timeout=9s&ttl=60s");
        let mut holder = hold(&lock, 1, LIMIT * 3).await.remove(0);
        // A lookup reports whole seconds, so a recent grant would pass for a keep-alive.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let result = holder.renew(Deadline::after(Duration::from_secs(10))).await;
        assert_eq!(server.metric("etcd_debugging_lease_renewed_total", &[]).unwrap(), 0);
        let error = result.unwrap_err();
        assert!(error.to_string().contains("gRPC proxy"), "{error}");
    }
}
