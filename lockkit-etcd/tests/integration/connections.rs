//! Start-up with a first host that cannot serve requests, and runtimes that cannot drive a
//! connection.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Etcd, EtcdCluster, Toward, free_port};
use etcd_client::{Client, MemberAddOptions};
use lockkit_core::{BootInstant, DistributedLock, Guard, LockExt};
use tokio::runtime::Builder;

use crate::clients::{client, must_acquire, proxied_server};

/// Renews soon, and leaves a busy machine time to reconnect.
pub(crate) const TIMES: &str = "ttl=9s&op_timeout=4s";

/// Waits for a renewal that was sent after this call. The client must use [`TIMES`].
pub(crate) async fn assert_renewed(guard: &Guard) {
    let ttl = Duration::from_secs(9);
    // The deadline is a tenth of the TTL before the end of the lease.
    let target = BootInstant::now() + ttl * 9 / 10;
    let renewed = || guard.deadline().is_none_or(|deadline| deadline > target);
    eventually(Strict(ttl * 2), "the claim is renewed", renewed).await;
    assert!(guard.is_held(), "{:?}", guard.loss());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_first_host_does_not_prevent_start_up() {
    let (server, proxy) = proxied_server();
    proxy.blackhole(Toward::Both);
    let hosts = [proxy.address(), server.address()];
    client(&hosts, "").ping().await.unwrap();
    client(&hosts, "").try_acquire("k").await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_host_without_a_leader_does_not_prevent_start_up() {
    let cluster = EtcdCluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    let isolated = (leader + 1) % cluster.members().len();
    cluster.partition(isolated);
    let hosts = [isolated, leader].map(|member| cluster.members()[member].address());
    // The member first lets requests hang, and rejects them once it has noticed the partition.
    client(&hosts, "").ping().await.unwrap();
    let has_leader = || cluster.members()[isolated].metric("etcd_server_has_leader", &[]).unwrap();
    eventually(Strict(Duration::from_secs(20)), "the member has no leader", || has_leader() == 0)
        .await;
    client(&hosts, "").ping().await.unwrap();
    client(&hosts, "").try_acquire("k").await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_passed_over() {
    let voter = Etcd::start().unwrap();
    let mut admin = Client::connect([voter.address().to_string()], None).await.unwrap();
    let voter_url = admin.member_list().await.unwrap().members()[0].peer_urls()[0].clone();
    let url = format!("http://127.0.0.1:{}", free_port().unwrap());
    admin.member_add([url.clone()], Some(MemberAddOptions::new().with_is_learner())).await.unwrap();
    let learner = Etcd::builder()
        .arg("--name=learner")
        .arg(format!("--listen-peer-urls={url}"))
        .arg(format!("--initial-advertise-peer-urls={url}"))
        .arg(format!("--initial-cluster=standalone={voter_url},learner={url}"))
        .arg("--initial-cluster-state=existing");
    let learner = learner.start().unwrap();
    let open = || client(&[learner.address(), voter.address()], TIMES);
    open().ping().await.unwrap();
    let lock = open();
    assert_renewed(&must_acquire(&lock, "k").await).await;
    let status = lock.administer().servers().await.unwrap().remove(0);
    assert!(status.warnings().any(|each| each.topic == "role"), "{status:?}");
}

#[test]
fn runtime_without_io_or_timers_prints_no_panic() {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        print(panic);
    }));
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], TIMES);
    let mut builders = [(); 3].map(|()| Builder::new_current_thread());
    builders[0].enable_io();
    builders[1].enable_time();
    for mut builder in builders {
        builder.build().unwrap().block_on(async {
            lock.ping().await.unwrap();
            for _ in 0..3 {
                must_acquire(&lock, "bare-runtime").await.release().await.unwrap();
            }
        });
    }
    assert_eq!(PANICS.load(Ordering::Relaxed), 0);
}
