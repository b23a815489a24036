//! Hosts of one URL that belong to different clusters, and a cluster that is replaced.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use conformance_tests::servers::{Disconnect, Etcd, Framing, Proxy, Toward};
use lockkit_core::{Deadline, DistributedLock, Error, LockExt, Renewal, Require};
use lockkit_etcd::EtcdLock;

use crate::batches::{LIMIT, hold};
use crate::clients::*;

const PARAMS: &str = "ttl=60s&op_timeout=9s";
const SEPARATE: &str = "separate etcd clusters";

/// Three hosts that lead to `server`, until a test redirects them.
fn hosts_of(server: &Etcd) -> [Proxy; 3] {
    [(); 3].map(|()| Proxy::start_framed(server.address(), Framing::Raw).unwrap())
}

fn addresses(hosts: &[Proxy; 3]) -> [SocketAddr; 3] {
    hosts.each_ref().map(Proxy::address)
}

fn redirect(host: &Proxy, server: &Etcd) {
    host.set_server(server.address());
    host.disconnect(Disconnect::Reset);
}

/// Acquires and releases a lock until the result of an acquire is `expected`.
async fn acquire_until(lock: &EtcdLock, what: &str, expected: impl Fn(Option<&Error>) -> bool) {
    let start = Instant::now();
    loop {
        let result = lock.try_acquire("probe").await;
        if expected(result.as_ref().err()) {
            return;
        }
        assert!(start.elapsed() < LIMIT, "expected: {what}, but got {result:?}");
        drop(result);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn is_refusal(error: Option<&Error>) -> bool {
    error.is_some_and(|e| matches!(e, Error::Configuration(_)) && e.to_string().contains(SEPARATE))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_clusters_are_refused_until_they_are_one() {
    let one = Etcd::start().unwrap();
    let other = Etcd::start().unwrap();
    let second = Proxy::start_framed(other.address(), Framing::Raw).unwrap();
    let lock = client(&[one.address(), second.address()], PARAMS);
    let error = lock.ping().await.expect_err("separate clusters were accepted");
    assert!(is_refusal(Some(&error)), "{error:?}");
    assert!(error.to_string().contains(&second.address().to_string()), "{error}");
    assert!(is_refusal(lock.try_acquire("k").await.as_ref().err()));
    let servers = lock.administer().servers().await.unwrap();
    assert!(servers[0].warnings().any(|each| each.text().contains(SEPARATE)), "{servers:?}");

    // Either cluster may have responded first, so the client may have to follow the other.
    redirect(&second, &one);
    acquire_until(&lock, "the client recovers", |error| error.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_never_pings_finds_separate_clusters() {
    let one = Etcd::start().unwrap();
    let other = Etcd::start().unwrap();
    let lock = client(&[one.address(), other.address()], PARAMS);
    acquire_until(&lock, "new claims are refused", is_refusal).await;
}

/// For example, a member that lost its data and was started as a new cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_leaves_the_cluster_is_passed_over() {
    let cluster = Etcd::start().unwrap();
    let stray = Etcd::start().unwrap();
    for renews_first in [true, false] {
        let hosts = hosts_of(&cluster);
        let lock = client(&addresses(&hosts), PARAMS);
        lock.ping().await.unwrap();
        let mut holder = hold(&lock, 1, LIMIT * 3).await.remove(0);
        let Ok(Renewal::Extended(lease)) = holder.renew(Deadline::after(LIMIT)).await else {
            panic!("not renewed")
        };
        redirect(&hosts[0], &stray);
        // The redirected host must see a request on a new connection.
        let _ = lock.administer().servers().await;
        if !renews_first {
            let other = must_acquire(&lock, "other").await;
            let keys = cluster.keys(format!("{PREFIX}other/")).unwrap();
            assert_eq!(keys.len(), 1, "another cluster granted the lock");
            other.release().await.unwrap();
        }
        let renewal = holder.renew(Deadline::after(LIMIT)).await.unwrap();
        assert!(matches!(renewal, Renewal::Extended(_)), "another cluster reported a loss");
        assert!(!lease.shared.unwrap().has_ended(), "another cluster ended the lease");
        holder.release(Deadline::after(LIMIT)).await.unwrap();
        acquire_until(&lock, "a warning", |_| has_warning(&lock, SEPARATE)).await;

        // A check sees the hosts in the order of their responses. Put the stray one last, then first.
        let delayed = if renews_first { &hosts[..1] } else { &hosts[1..] };
        for host in delayed {
            host.delay(Toward::Client, Duration::from_millis(50));
        }
        let strict = client(&addresses(&hosts), PARAMS);
        Require::nothing().failover_safe().enforce(strict.core()).unwrap();
        acquire_until(&strict, "a refusal", |e| matches!(e, Some(Error::Unsupported(_)))).await;
    }
}

/// For example, after a restore from a snapshot, which one host does not survive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_follows_a_majority_to_a_new_cluster_and_warns() {
    let old = Etcd::start().unwrap();
    let new = Etcd::start().unwrap();
    // As `--bump-revision` does, keep the fencing tokens increasing.
    for _ in 0..5 {
        new.put("bump", "", 0).unwrap();
    }
    let hosts = hosts_of(&old);
    let lock = client(&addresses(&hosts), PARAMS);
    lock.ping().await.unwrap();
    must_acquire(&lock, "k").await.release().await.unwrap();
    old.process().kill().unwrap();
    hosts[1..].iter().for_each(|host| redirect(host, &new));
    acquire_until(&lock, "the client uses the new cluster", |error| error.is_none()).await;
    assert!(has_warning(&lock, "now uses"), "{:?}", lock.core().warnings());
}

/// Servers that keep etcd's default peer URL all have the same cluster ID.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_servers_with_default_settings_are_a_failover_risk() {
    let server = Etcd::builder()
        .arg("--initial-advertise-peer-urls=http://localhost:2380")
        .arg("--initial-cluster=standalone=http://localhost:2380");
    let servers = [server.start().unwrap(), server.start().unwrap()];
    let hosts = servers.each_ref().map(Etcd::address);
    for count in [1, 2] {
        let lock = client(&hosts[..count], PARAMS);
        lock.ping().await.unwrap();
        assert_eq!(has_warning(&lock, "standalone"), count == 2);
        let required = Require::nothing().failover_safe().enforce(lock.core());
        assert_eq!(required.is_err(), count == 2);
    }
}
