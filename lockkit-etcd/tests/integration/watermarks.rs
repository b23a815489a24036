//! The stored form of watermarks, and the permissions that they need.

use std::time::Duration;

use conformance_tests::servers::{Data, Etcd};
use etcd_client::{Client, Txn, TxnOp};
use lockkit_core::{DistributedLock, Error, JobOutcome, Key, LockExt, Request, Which};

use crate::clients::*;

const STORED: &[u8] = b"t:\xFFwatermark:cut%2Fover";

fn name() -> Key {
    Key::new("cut/over").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_role_for_the_prefix_covers_watermarks() {
    let server = Etcd::builder().user("app", "secret", PREFIX).start().unwrap();
    let lock = client(&[server.address()], "username=app&password=secret&op_timeout=9s&names=raw");
    assert_eq!(lock.administer().watermark(&name()).await.unwrap(), 0);
    // As text without padding, 9 would be the highest.
    for (value, expected) in [(0, 0), (9, 9), (10, 10), (9, 10), (0, 10)] {
        lock.administer().raise_watermark(&name(), value).await.unwrap();
        assert_eq!(lock.administer().watermark(&name()).await.unwrap(), expected);
    }
    let stored = server.keys(PREFIX).unwrap().remove(0);
    // Frozen: other versions of lockkit read this format.
    assert_eq!((&stored.key[..], &stored.value[..]), (STORED, &b"0000000000000000010"[..]));
    assert_eq!((stored.lease, lock.list("", None).await.unwrap().keys), (0, Vec::new()));
    assert_eq!(lock.administer().list_watermarks("cut/").await.unwrap(), [name()]);
    assert!(lock.administer().remove_watermark(&name()).await.unwrap());
    assert!(!lock.administer().remove_watermark(&name()).await.unwrap());
    assert_eq!(server.keys(PREFIX).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_has_several_pages() {
    let server = Etcd::start().unwrap();
    let names: Vec<_> = (0..1100).map(|n| Key::new(format!("job@{n:04}")).unwrap()).collect();
    let mut etcd = Client::connect([server.address().to_string()], None).await.unwrap();
    for part in names.chunks(100) {
        let key = |name: &Key| [b"t:\xFFwatermark:", name.encoded().as_bytes()].concat();
        let puts = part.iter().map(|name| TxnOp::put(key(name), "0000000000000000001", None));
        etcd.txn(Txn::new().and_then(puts.collect::<Vec<_>>())).await.unwrap();
    }
    let lock = client(&[server.address()], "op_timeout=9s");
    lock.administer().raise_watermark(&name(), 1).await.unwrap();
    assert_eq!(lock.administer().list_watermarks("job@").await.unwrap(), names);
    assert_eq!(lock.administer().list_watermarks("").await.unwrap().len(), names.len() + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_work_on_a_server_that_allows_only_small_transactions() {
    let server = Etcd::builder().arg("--max-txn-ops=4").start().unwrap();
    let lock = client(&[server.address()], "op_timeout=9s");
    for key in ["a", "b"] {
        let work = async { Ok::<_, Error>(()) };
        let outcome = lock.once_per(key, Duration::from_hours(1), |_| work).await.unwrap();
        assert!(matches!(outcome, JobOutcome::Ran(_)), "{outcome:?}");
    }
    let jobs = lock.jobs("").await.unwrap();
    assert_eq!(jobs.iter().map(|job| job.key.as_str()).collect::<Vec<_>>(), ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_value_is_reported_and_kept() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "op_timeout=9s");
    // These sort before and after the new value.
    for value in ["-1", "", "x"] {
        server.put(STORED, value, 0).unwrap();
        let read = lock.administer().watermark(&name()).await.unwrap_err();
        for error in [read, lock.administer().raise_watermark(&name(), 1).await.unwrap_err()] {
            assert!(matches!(error, Error::Configuration(_)), "{error:?}");
        }
        assert_eq!(server.keys(PREFIX).unwrap()[0].value, value.as_bytes());
    }
    // A transaction cannot tell this one from a lower number, so it is only reported.
    server.put(STORED, "0000000000000000000?", 0).unwrap();
    let error = lock.administer().raise_watermark(&name(), 1).await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_release_of_the_prefix_keeps_a_watermark() {
    let server = Etcd::start().unwrap();
    server.put([b"app/", STORED].concat(), "0000000000000000010", 0).unwrap();
    let lock = unprefixed_client(&server, "op_timeout=9s");
    assert!(!lock.force_release(&Key::new("app").unwrap(), Which::Whoever).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_record_survives_its_client_and_a_restart() {
    let server = Etcd::start().unwrap();
    let run = async || {
        let lock = client(&[server.address()], "op_timeout=9s");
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
