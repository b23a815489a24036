//! The deployment checks, and servers that refuse new connections.

use std::net::TcpStream;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Framing, Proxy, Zookeeper, ZookeeperEnsemble};
use lockkit_core::{Deadline, DistributedLock, Error, LockExt, Renewal, Require};

use super::fixture::*;

const PARAMS: &str = "op_timeout=20s&connect_timeout=10s&ttl=120s";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_servers_in_one_url_are_reported() {
    let other = Zookeeper::start().unwrap();
    let hosts = [server().address(), other.address()];
    let lock = client(&hosts, PARAMS);
    lock.ping().await.unwrap();
    let warnings = lock.core().warnings();
    let warning = warnings.iter().find(|text| text.contains("not one ensemble"));
    let warning = warning.expect("no warning about separate servers");
    let servers = lock.administer().servers().await.unwrap();
    assert!(servers[0].warnings().any(|each| warning.starts_with(&each.text())), "{servers:?}");

    let strict = client(&hosts, PARAMS);
    Require::nothing().failover_safe().enforce(strict.core()).unwrap();
    assert!(matches!(strict.ping().await, Err(Error::Unsupported(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_one_ensemble_cause_no_warning_and_keep_no_probe() {
    let ensemble = ZookeeperEnsemble::start().unwrap();
    let members = ensemble.members();
    let mut hosts: Vec<_> = members.iter().map(Zookeeper::address).collect();
    let (alias, down) =
        [(); 2].map(|()| Proxy::start_framed(hosts[0], Framing::Raw).unwrap()).into();
    down.refuse();
    hosts.extend([alias.address(), down.address()]);
    let lock = client(&hosts, PARAMS);
    lock.ping().await.unwrap();
    assert_eq!(lock.core().warnings(), []);
    eventually(Strict(TIMEOUT), "the probe is deleted", || {
        members[0].ephemerals().unwrap().into_iter().all(|(_, paths)| paths.is_empty())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_connection_limit_costs_no_lock_and_is_named() {
    let server = Zookeeper::builder().set("maxClientCnxns", 4).start().unwrap();
    let lock = client(&[server.address()], PARAMS);
    let mut holder = holding(&lock, "key").await;
    let mut others = Vec::new();
    let error = loop {
        others.push(TcpStream::connect(server.address()).unwrap());
        if let Err(error) = client(&[server.address()], PARAMS).ping().await {
            break error;
        }
    };
    assert!(error.to_string().contains("`maxClientCnxns`"), "{error}");
    assert!(matches!(holder.renew(Deadline::after(TIMEOUT)).await.unwrap(), Renewal::Extended(_)));
    holder.release(Deadline::after(TIMEOUT)).await.unwrap();
}
