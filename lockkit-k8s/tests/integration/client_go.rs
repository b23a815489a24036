//! Raw names, and the ways in which client-go treats a shared Lease.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use lockkit_core::{BootInstant, Deadline, DistributedLock, Error, LockExt, Renewal, Which};
use serde_json::json;

use crate::fixture::*;

/// client-go compares whole seconds, so it does not notice the second renewal.
#[tokio::test]
async fn an_elector_outwaits_two_renewals_within_a_second() {
    let (namespace, user) = namespace();
    let lock = client(&user, "names=raw");
    let mut placeholder = contender(&lock, "a", LONG);
    let mut holder = contender(&lock, "a", Duration::from_secs(2));
    grant(&mut placeholder).await;
    let _elector = namespace.elector("a", Duration::from_secs(60)).unwrap();
    let ticket = vec![lock.inspect(&key("a")).await.unwrap().unwrap().token.unwrap()];
    placeholder.linger(LONG, Deadline::after(LIMIT)).await.unwrap();

    let into_second = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().subsec_nanos();
    tokio::time::sleep(Duration::from_secs(1) - Duration::from_nanos(into_second.into())).await;
    holder.resume(&ticket, Deadline::after(LIMIT)).await.unwrap();
    tokio::time::sleep(Duration::from_millis(900)).await;
    // On a stalled machine, the claim has expired by now.
    let Renewal::Extended(lease) = holder.renew(Deadline::after(LIMIT)).await.unwrap() else {
        return;
    };
    eventually(Strict(LIMIT), "the elector takes over", async || {
        let lease = only_lease(&namespace);
        !lease["spec"]["holderIdentity"].as_str().unwrap().starts_with("lockkit-")
    })
    .await;
    assert!(BootInstant::now() >= lease.deadline(), "two holders");
    assert_eq!(lock.inspect(&key("a")).await.unwrap().unwrap().fence, None);
}

/// A client-go leader that was paused and replaced does this when it terminates.
#[tokio::test]
async fn a_holder_whose_lease_is_cleared_loses_the_lock() {
    let (namespace, user) = namespace();
    let lock = client(&user, "names=raw");
    let mut holder = contender(&lock, "a", LONG);
    let (fence, _) = grant(&mut holder).await;
    let mut lease = only_lease(&namespace);
    lease["spec"]["holderIdentity"] = "".into();
    namespace.put_lease(&lease).unwrap();
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Gone));
    assert!(lock.try_acquire("a").await.unwrap().unwrap().fence() > Some(fence));
}

#[tokio::test]
async fn the_lease_of_another_program_is_cleared_but_kept() {
    let (namespace, user) = namespace();
    let mut lease = foreign_lease("a", 600, "2001-01-01T00:00:00.000000Z");
    lease["metadata"]["labels"] = json!({ "app": "billing" });
    lease["spec"]["leaseTransitions"] = 4.into();
    namespace.put_lease(&lease).unwrap();
    let lock = client(&user, "names=raw");
    assert_eq!(lock.list("", None).await.unwrap().keys, [key("a")]);
    assert!(lock.force_release(&key("a"), Which::Whoever).await.unwrap());
    lock.acquire("a").await.unwrap().release().await.unwrap();
    let lease = only_lease(&namespace);
    assert_eq!(lease["metadata"]["labels"], json!({ "app": "billing" }));
    assert_eq!(lease["spec"]["holderIdentity"], "");
    assert_eq!(lease["spec"]["leaseTransitions"], 5);
}

#[tokio::test]
async fn an_invalid_raw_name_is_refused() {
    let (_namespace, user) = namespace();
    let error = client(&user, "names=raw").acquire("order:1").await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
}
