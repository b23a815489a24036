//! The stored form of watermarks, their permissions, and stale servers.

use std::time::Duration;

use conformance_tests::servers::{Data, Zookeeper, ZookeeperEnsemble};
use lockkit_core::{DistributedLock, Error, JobOutcome, Key, LockExt, Request};

use super::fixture::*;

fn name() -> Key {
    Key::new("cut/over").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watermark_needs_only_the_permissions_of_a_lock() {
    let params = format!("prefix=x/p:&acl=world:anyone:cdr&{LONG_TIMEOUTS}");
    let lock = open(&format!("zk://{}/marks?{params}", server().address()));
    assert_eq!(lock.administer().watermark(&name()).await.unwrap(), 0);
    for (value, expected) in [(0, 0), (9, 9), (10, 10), (10, 10), (9, 10), (0, 10)] {
        lock.administer().raise_watermark(&name(), value).await.unwrap();
        assert_eq!(lock.administer().watermark(&name()).await.unwrap(), expected);
    }
    // Frozen: other versions of lockkit read this format.
    let node = "/marks/x/p:cut%2Fover%watermark";
    assert_eq!(server().nodes("/marks/x").unwrap(), [node.to_owned(), format!("{node}/10")]);
    assert_eq!(lock.list("", None).await.unwrap().keys, []);
    assert_eq!(lock.administer().list_watermarks("cut/").await.unwrap(), [name()]);
    assert!(lock.administer().remove_watermark(&name()).await.unwrap());
    assert!(!lock.administer().remove_watermark(&name()).await.unwrap());
    assert!(server().nodes("/marks/x").unwrap_or_default().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raise_does_not_depend_on_what_its_client_has_last_read() {
    let url = format!("zk://{}/changed-marks?{LONG_TIMEOUTS}", server().address());
    let lock = open(&url);
    let other = open(&url);
    let set = async |value: Option<u64>| {
        other.administer().remove_watermark(&name()).await.unwrap();
        if let Some(value) = value {
            other.administer().raise_watermark(&name(), value).await.unwrap();
        }
    };
    let values = [None, Some(3), Some(5), Some(9)];
    for (read, stored) in values.iter().flat_map(|read| values.map(|stored| (*read, stored))) {
        set(read).await;
        assert_eq!(lock.administer().watermark(&name()).await.unwrap(), read.unwrap_or(0));
        set(stored).await;
        lock.administer().raise_watermark(&name(), 5).await.unwrap();

        let expected = stored.unwrap_or(0).max(5);
        let found = lock.administer().watermark(&name()).await.unwrap();
        assert_eq!(found, expected, "read {read:?}, stored {stored:?}");
        let node = "/changed-marks/lockkit:cut%2Fover%watermark";
        let nodes = server().nodes("/changed-marks").unwrap();
        assert_eq!(nodes, [node.to_owned(), format!("{node}/{expected}")]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_has_several_pages_and_omits_locks_and_empty_nodes() {
    let lock = open(&format!("zk://{}/many-marks?{LONG_TIMEOUTS}", server().address()));
    assert_eq!(lock.administer().list_watermarks("").await.unwrap(), []);
    let names: Vec<_> = (0..110).map(|n| Key::new(format!("job@{n:03}")).unwrap()).collect();
    for name in names.iter().chain([&name()]) {
        lock.administer().raise_watermark(name, 1).await.unwrap();
    }
    assert!(server().create("/many-marks/lockkit:job%40empty%watermark", "").unwrap());
    let _held = must_acquire(&lock, "job@lock").await;
    let mut listed = lock.administer().list_watermarks("job@").await.unwrap();
    listed.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
    assert_eq!(listed, names);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configured_acl_protects_a_watermark() {
    let address = server().address();
    // The parent admits everyone, so only the ACL of the watermark can deny access.
    assert!(server().create("/private-marks", "").unwrap());
    let owner = open(&format!("zk://u:p@{address}/private-marks?acl=creator&{LONG_TIMEOUTS}"));
    owner.administer().raise_watermark(&name(), 0).await.unwrap();
    let other = open(&format!("zk://{address}/private-marks?{LONG_TIMEOUTS}"));
    let read = other.administer().watermark(&name()).await.unwrap_err();
    for error in [read, other.administer().raise_watermark(&name(), 0).await.unwrap_err()] {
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
    stale.administer().raise_watermark(&name(), 1).await.unwrap();

    ensemble.depose(leader);
    let current = client(&others, LONG_TIMEOUTS);
    must_acquire(&current, "elected").await.release().await.unwrap();
    current.administer().raise_watermark(&name(), 2).await.unwrap();
    let read = stale.administer().watermark(&name()).await;
    assert!(matches!(read, Err(Error::Unavailable(_))), "a stale watermark: {read:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_record_survives_its_client_and_a_restart() {
    let server = Zookeeper::start().unwrap();
    let run = async || {
        let lock = client(&[server.address()], LONG_TIMEOUTS);
        let request = Request::new("daily").timeout(Duration::from_secs(20));
        let period = Duration::from_hours(24);
        let outcome = lock.once_per(request, period, |_| async { Ok::<_, Error>(()) }).await;
        assert!(lock.close(Duration::from_secs(20)).await);
        outcome.unwrap()
    };
    assert_eq!(run().await, JobOutcome::Ran(()));
    let done = run().await;
    assert!(matches!(done, JobOutcome::AlreadyDone { .. }), "{done:?}");
    server.process().kill().unwrap();
    server.process().start_again(Data::Kept).unwrap();
    assert_eq!(run().await, done);
}
