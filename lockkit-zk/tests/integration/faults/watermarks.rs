//! The stored form of watermarks, their permissions, and stale servers.

use conformance_tests::servers::{Zookeeper, ZookeeperEnsemble};
use lockkit_core::{DistributedLock, Error, Key};

use super::fixture::*;

fn name() -> Key {
    Key::new("cut/over").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watermark_needs_only_the_permissions_of_a_lock() {
    let params = format!("prefix=x/p:&acl=world:anyone:cdr&{LONG_TIMEOUTS}");
    let lock = open(&format!("zk://{}/marks?{params}", server().address()));
    assert_eq!(lock.watermark(&name()).await.unwrap(), 0);
    for (value, expected) in [(0, 0), (9, 9), (10, 10), (10, 10), (9, 10), (0, 10)] {
        lock.raise_watermark(&name(), value).await.unwrap();
        assert_eq!(lock.watermark(&name()).await.unwrap(), expected);
    }
    // Frozen: other versions of lockkit read this format.
    let node = "/marks/x/p:cut%2Fover%watermark";
    assert_eq!(server().nodes("/marks/x").unwrap(), [node.to_owned(), format!("{node}/10")]);
    assert_eq!(lock.list("", None).await.unwrap().keys, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configured_acl_protects_a_watermark() {
    let address = server().address();
    // The parent admits everyone, so only the ACL of the watermark can deny access.
    assert!(server().create("/private-marks", "").unwrap());
    let owner = open(&format!("zk://u:p@{address}/private-marks?acl=creator&{LONG_TIMEOUTS}"));
    owner.raise_watermark(&name(), 0).await.unwrap();
    let other = open(&format!("zk://{address}/private-marks?{LONG_TIMEOUTS}"));
    let read = other.watermark(&name()).await.unwrap_err();
    for error in [read, other.raise_watermark(&name(), 0).await.unwrap_err()] {
        assert!(matches!(error, Error::Permission(_)), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_returns_no_stale_watermark() {
    // The old leader serves reads for the whole test.
    let member = Zookeeper::builder().set("syncLimit", 120);
    let ensemble = ZookeeperEnsemble::builder().member(member).start().unwrap();
    let leader = ensemble.leader().unwrap();
    let mut others: Vec<_> = ensemble.members().iter().map(Zookeeper::address).collect();
    let stale = client(&[others.remove(leader)], "ttl=10s&op_timeout=3s&connect_timeout=6s");
    stale.raise_watermark(&name(), 1).await.unwrap();

    ensemble.depose(leader);
    let current = client(&others, LONG_TIMEOUTS);
    must_acquire(&current, "elected").await.release().await.unwrap();
    current.raise_watermark(&name(), 2).await.unwrap();
    let read = stale.watermark(&name()).await;
    assert!(matches!(read, Err(Error::Unavailable(_))), "a stale watermark: {read:?}");
}
