//! Servers that restart, or have just started.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Data, Framing, Nodes, Proxy, Redis};
use lockkit_core::support::{Check, Status};
use lockkit_core::testing::batch_every_request;
use lockkit_core::{DistributedLock, LockExt, Request, Settings};
use lockkit_redis::{RedisLock, RedisOptions};

use super::*;
use crate::helpers::single_server::{client, client_at, run_command};

fn calls(server: &Redis, command: &str) -> u64 {
    let stats = server.info(&format!("cmdstat_{command}")).unwrap().unwrap_or_default();
    stats.split(['=', ',']).nth(1).map_or(0, |calls| calls.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_key_is_granted_only_after_its_holder_knows() {
    let server = Redis::start().unwrap();
    for (has_snapshot, renews) in [(false, true), (true, false)] {
        let holder = client(&server, "");
        let old_rival = client(&server, "");
        hold(&old_rival, "other").await.release().await.unwrap();
        if has_snapshot {
            run_command(&server, &["SAVE"]);
        }
        let first = holder.acquire(request("first").renew(renews)).await.unwrap();
        let second = holder.acquire(request("second").renew(renews)).await.unwrap();

        server.process().restart(Data::Kept).unwrap();
        let new_rival = client(&server, "");
        tokio::join!(
            assert_granted_after_loss(&first, &old_rival),
            assert_granted_after_loss(&second, &new_rival)
        );
    }
}

/// The test's runtime drives the connection of the acquire, and is blocked during the restart.
#[tokio::test]
async fn a_holder_that_blocks_its_runtime_finds_out_too() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "fences=false");
    let guard = hold(&lock, "key").await;
    // The admin's connection and the client's two.
    let is_watching = || server.info("connected_clients").unwrap().unwrap() == "3";
    eventually(TEST_TIMEOUT, "the background connection is open", is_watching).await;
    tokio::time::sleep(Duration::from_millis(200)).await;

    server.process().restart(Data::Emptied).unwrap();
    let start = std::time::Instant::now();
    while guard.is_held() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the loss was not reported");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The `redis` crate opens these connections, and does not report their end.
#[tokio::test(flavor = "multi_thread")]
async fn a_holder_with_the_certificates_of_its_application_finds_out_too() {
    let server = Redis::builder().tls().start().unwrap();
    let certificates = server.certificates().unwrap();
    let read = |path| std::fs::read(path).unwrap();
    let (cert, key) = certificates.client();
    let tls = redis::TlsCertificates {
        client_tls: Some(redis::ClientTlsConfig { client_cert: read(cert), client_key: read(key) }),
        root_cert: Some(read(certificates.authority())),
    };
    let client = redis::Client::build_with_tls(format!("rediss://{}", server.address()), tls);
    let settings = Settings::default();
    let options = RedisOptions::default();
    let lock = RedisLock::from_client(&client.unwrap(), settings, options).unwrap();
    let guard = hold(&lock, "key").await;
    // The admin's connection, the client's two, and the one that shows the end of the others.
    let is_watching = || server.info("connected_clients").unwrap().unwrap() == "4";
    eventually(TEST_TIMEOUT, "the idle connection is open", is_watching).await;
    tokio::time::sleep(Duration::from_millis(200)).await;

    server.process().restart(Data::Emptied).unwrap();
    tokio::time::timeout(TEST_TIMEOUT, guard.lost()).await.expect("the loss was not reported");
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_and_releases_continue_while_callers_get_the_cause() {
    let server = Redis::builder().append_only().start().unwrap();
    let guard = hold(&client(&server, ""), "held").await;
    server.process().restart(Data::Kept).unwrap();

    let rival = client(&server, LONG_PERIOD);
    for key in ["held", "free"] {
        let tried = grace_error(&rival, key).await.expect("the store decided");
        let waited = rival.acquire(Request::new(key).timeout(Duration::from_millis(300))).await;
        for error in [tried, waited.unwrap_err()] {
            assert!(error.is_retryable() && !error.is_busy(), "{error}");
            assert!(error.to_string().contains("has just started"), "{error}");
            assert!(error.grace_period_left().unwrap() > Duration::from_secs(3000), "{error}");
        }
    }
    let batching = client(&server, LONG_PERIOD);
    batch_every_request(batching.core());
    grace_error(&batching, "free").await.expect("the store decided a batch");
    assert!(run_command(&server, &["GET", "lockkit:free"]).text().is_empty());

    guard.extend().await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_connection_costs_neither_the_lock_nor_a_period() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let guard = lock.acquire(request("key").renew(false)).await.unwrap();
    let deadline = guard.deadline();
    tokio::time::sleep(Duration::from_millis(200)).await;
    run_command(&server, &["CONFIG", "RESETSTAT"]);

    run_command(&server, &["CLIENT", "KILL", "TYPE", "normal"]);
    eventually(TEST_TIMEOUT, "the claim is verified", || calls(&server, "pexpire") > 0).await;
    assert!(grace_error(&lock, "other").await.is_none());
    assert_eq!(guard.deadline(), deadline, "a lock that is not renewed was extended");
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn redlock_waits_only_if_a_majority_has_restarted() {
    let nodes = Nodes::start(3).unwrap();
    let url = format!("redlock://{}", nodes.hosts());
    let holder = hold(&client_at(&url), "key").await;

    nodes[0].process().restart(Data::Emptied).unwrap();
    assert!(grace_error(&client_at(&url), "other").await.is_none());

    nodes[1].process().restart(Data::Emptied).unwrap();
    let error = grace_error(&client_at(&format!("{url}?{LONG_PERIOD}")), "key").await;
    assert!(error.is_some_and(|error| !error.is_busy()));
    assert_granted_after_loss(&holder, &client_at(&url)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_waits_for_the_end_of_the_period() {
    let server = Redis::builder().start_new().unwrap();
    let lock = client(&server, "grace_period=4s");
    assert!(grace_error(&lock, "job").await.is_some());

    let work = |_guard| async { Ok::<_, Error>(()) };
    let _ran = lock.once_per("job", LONG_TTL, work).await.unwrap();
    assert!(lock.last_success(&lockkit_core::Key::new("job").unwrap()).await.unwrap().is_some());
}

#[tokio::test]
async fn a_user_who_may_not_read_the_identity_has_no_period() {
    let users = Redis::builder().user("app on >secret ~lockkit:* &lockkit:* +@all -@dangerous");
    let server = users.start_new().unwrap();
    let status = async |lock: &RedisLock| {
        let findings = lock.administer().servers().await.unwrap().remove(0).findings;
        let finding = findings.into_iter().find(|each| each.check == Check::GracePeriod).unwrap();
        (finding.status, finding.cause.contains("unknown"))
    };

    let restricted = client_at(&format!("redis://app:secret@{}?{LONG_PERIOD}", server.address()));
    assert!(grace_error(&restricted, "key").await.is_none());
    assert_eq!(status(&restricted).await, (Status::NotChecked, true));
    assert_eq!(status(&client(&server, "")).await, (Status::Passed, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_balancer_that_alternates_between_old_servers_is_no_change() {
    let nodes = Nodes::start(2).unwrap();
    let balancer = Proxy::start_framed(nodes[0].address(), Framing::Raw).unwrap();
    let lock = client_at(&format!("redis://{}", balancer.address()));
    for turn in 0..4 {
        balancer.set_server(nodes[turn % 2].address());
        balancer.disconnect(conformance_tests::servers::Disconnect::Reset);
        assert!(grace_error(&lock, "key").await.is_none(), "turn {turn}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_is_examined_once_per_connection() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    run_command(&server, &["CONFIG", "RESETSTAT"]);
    for _ in 0..100 {
        hold(&lock, "key").await.release().await.unwrap();
    }
    // The client has two connections that can carry attempts.
    assert!((1..=2).contains(&calls(&server, "info")));
}
