//! Takeovers, which no client's wall clock may decide.

use std::process::Command;
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use lockkit_core::{BootInstant, DistributedLock, LockExt};
use serde_json::json;

use crate::fixture::*;

const TTL: Duration = Duration::from_secs(1);

/// Each try uses a new client, as a cron job does.
#[tokio::test]
async fn a_single_try_takes_over_from_a_dead_holder_but_not_early() {
    let (_namespace, user) = namespace();
    let (fence, lease) = grant(&mut contender(&client(&user, ""), "a", TTL)).await;
    eventually(Strict(LIMIT), "a try succeeds", async || {
        let guard = client(&user, "clock_skew=1s").try_acquire("a").await.unwrap();
        guard.inspect(|guard| assert!(guard.fence() > Some(fence))).is_some()
    })
    .await;
    assert!(BootInstant::now() >= lease.sent + TTL + Duration::from_secs(1));
}

#[tokio::test]
async fn the_clock_of_the_holder_is_ignored() {
    let (namespace, user) = namespace();
    namespace.put_lease(&foreign_lease("past", 600, "2001-01-01T00:00:00.000000Z")).unwrap();
    namespace.put_lease(&foreign_lease("future", 1, "2096-01-01T00:00:00.000000Z")).unwrap();
    let try_once = async |name| {
        client(&user, "names=raw&clock_skew=0s").try_acquire(name).await.unwrap().is_some()
    };
    eventually(Strict(LIMIT), "the dead holder is replaced", async || try_once("future").await)
        .await;
    assert!(!try_once("past").await);
}

/// Runs again in a process whose wall clock is a day ahead.
#[tokio::test]
async fn the_clock_of_the_contender_is_ignored() {
    const URL: &str = "LOCKKIT_TEST_SKEWED_URL";
    if let Ok(url) = std::env::var(URL) {
        let lock = open(&url).unwrap();
        assert!(lock.try_acquire("alive").await.unwrap().is_none());
        let skew = lock.administer().servers().await.unwrap()[0].clock.unwrap().difference().0;
        assert!(skew > LONG, "the clock is not skewed");
        grant(&mut contender(&lock, "dead", TTL)).await;
        return;
    }
    let (_namespace, user) = namespace();
    let guard = client(&user, "").acquire("alive").await.unwrap();
    // The `faketime` program fails if a killed process with its ID has left a semaphore behind.
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "expiry::the_clock_of_the_contender_is_ignored"])
        .env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketime.so.1")
        .env("FAKETIME", "+1d")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .env(URL, url(&user.kubeconfig(), "clock_skew=0s"))
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    guard.release().await.unwrap();
    let try_once = async || client(&user, "clock_skew=0s").try_acquire("dead").await.unwrap();
    eventually(Strict(LIMIT), "the skewed holder is replaced", async || try_once().await.is_some())
        .await;
}

#[tokio::test]
async fn without_managed_fields_only_an_observer_takes_over() {
    let (namespace, user) = namespace();
    let lease = foreign_lease("a", 1, "2001-01-01T00:00:00.000000Z");
    let mut lease = namespace.put_lease(&lease).unwrap();
    lease["metadata"]["managedFields"] = json!([{}]);
    assert!(namespace.put_lease(&lease).unwrap()["metadata"]["managedFields"].is_null());

    let new_client = || client(&user, "names=raw&clock_skew=0s");
    let observer = new_client();
    assert!(observer.try_acquire("a").await.unwrap().is_none());
    assert!(has_warning(&observer, "managedFields"));
    tokio::time::sleep(TTL * 2).await;
    assert!(new_client().try_acquire("a").await.unwrap().is_none());
    assert!(observer.try_acquire("a").await.unwrap().is_some());
}

/// `clock_skew` rules out the server's stamp.
#[tokio::test]
async fn a_renewal_restarts_the_observation() {
    let (_namespace, user) = namespace();
    let mut holder = contender(&client(&user, ""), "a", TTL * 3);
    let rival = client(&user, "clock_skew=1h");
    grant(&mut holder).await;
    rival.inspect(&key("a")).await.unwrap();
    tokio::time::sleep(TTL / 2).await;
    let (_, lease) = grant(&mut holder).await;
    let _guard = rival.acquire("a").await.unwrap();
    assert!(BootInstant::now() >= lease.sent + lease.ttl);
}

#[tokio::test]
async fn a_holder_without_a_duration_never_expires() {
    let (namespace, user) = namespace();
    let lease = json!({ "metadata": { "name": "a" }, "spec": { "holderIdentity": "other" } });
    namespace.put_lease(&lease).unwrap();
    let lock = client(&user, "names=raw");
    assert!(lock.try_acquire("a").await.unwrap().is_none());
    let holder = lock.inspect(&key("a")).await.unwrap().unwrap();
    assert_eq!((holder.label.as_deref(), holder.expires_in), (Some("other"), None));
}
