//! How applications print and classify errors.

use std::error::Error as StdError;
use std::future::pending;

use crate::common::{LIMIT, MS, fixture};
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::testing::TestLock;
use lockkit_core::{Error, LockExt, Stage};

#[tokio::test(start_paused = true)]
async fn an_error_that_main_returns_prints_its_message() {
    let lock = TestLock::new();
    let guard = lock.acquire("k").await.unwrap();
    let Err(Error::NotAcquired(busy)) = lock.acquire("k").await else { panic!("not busy") };
    lock.expire("k");

    let errors: [Box<dyn StdError>; 5] = [
        busy,
        guard.run(pending::<()>()).await.unwrap_err().into(),
        guard.lost().await.into(),
        guard.ensure_held().unwrap_err().into(),
        Error::unavailable("cannot connect").with_source("refused").into(),
    ];
    for error in errors {
        assert_eq!(format!("{error:?}"), error.to_string());
    }
}

#[test]
fn the_alternate_format_shows_the_error_of_the_driver() {
    let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
    let error = Error::unavailable("cannot connect").with_source(refused);
    assert!(format!("{error:#?}").contains("ConnectionRefused"), "{error:#?}");
}

#[tokio::test(start_paused = true)]
async fn every_way_to_acquire_reports_a_closed_client() {
    let lock = TestLock::new();
    assert!(lock.close(LIMIT).await);

    let errors: [Error; 8] = [
        lock.acquire("k").await.unwrap_err(),
        lock.try_acquire("k").await.unwrap_err(),
        lock.all(["a", "b"]).await.unwrap_err(),
        lock.any(["a", "b"]).await.unwrap_err(),
        lock.with("k", |_| async {}).await.unwrap_err(),
        lock.lead("k", |_| async {}).await.unwrap_err(),
        lock.once_per("k", LIMIT, |_| async { Ok(()) }).await.unwrap_err(),
        lock.single_flight("k", || async { Ok(None) }, |_| async { Ok(()) }).await.unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, Error::Configuration(_)), "{error}");
        assert!(error.context("checkout").is_closed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_request_or_an_outage_is_neither_closed_nor_busy() {
    let lock = TestLock::new();
    let invalid = lock.acquire("").await.unwrap_err();
    lock.set_available(false);
    let unavailable = lock.acquire("k").await.unwrap_err();

    for error in [invalid, unavailable] {
        assert!(!error.is_closed() && !error.is_busy(), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_that_runs_out_of_time_names_its_timeout_and_its_progress() {
    let fixture = fixture();
    fixture.faulty.every(Op::Attempt(Stage::First), Fault::DelayAnswer(MS(7)));
    let keys = (0..1000).map(|n| format!("k{n:03}"));
    let error = LockExt::all(&*fixture.faulty, keys).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "`k714` was not acquired within 5s; `all` had acquired 714 of 1000 keys, which share its \
         timeout of 5s; the last error was: unavailable: the earlier keys left too little time for \
         this one; raise the timeout"
    );
    assert!(error.is_retryable() && !error.is_busy());
}

#[tokio::test(start_paused = true)]
async fn all_still_reports_a_busy_key_and_an_unresponsive_store() {
    let fixture = fixture();
    let _busy = fixture.other.acquire("b").await.unwrap();
    let busy = LockExt::all(&*fixture.faulty, ["a", "b", "c"]).await.unwrap_err();
    assert!(busy.is_busy() && busy.to_string().contains("1 of 3 keys"), "{busy}");

    fixture.faulty.next(Op::Attempt(Stage::First), Fault::DelayAnswer(MS(7)));
    fixture.faulty.every(Op::Attempt(Stage::First), Fault::Hang);
    fixture.faulty.every(Op::Attempt(Stage::Wait), Fault::Hang);
    let stalled = LockExt::all(&*fixture.faulty, ["x", "y"]).await.unwrap_err().to_string();
    assert!(stalled.contains("1 of 2 keys") && !stalled.contains("too little time"), "{stalled}");
}

#[tokio::test(start_paused = true)]
async fn all_reports_a_store_that_fails_shortly_before_the_timeout() {
    let fixture = fixture();
    for _ in 0..650 {
        fixture.faulty.next(Op::Attempt(Stage::First), Fault::DelayAnswer(MS(7)));
    }
    fixture.faulty.every(Op::Attempt(Stage::First), Fault::Refuse);
    fixture.faulty.every(Op::Attempt(Stage::Wait), Fault::Refuse);
    let keys = (0..1000).map(|n| format!("k{n:03}"));
    let error = LockExt::all(&*fixture.faulty, keys).await.unwrap_err().to_string();
    assert!(error.contains("650 of 1000 keys") && !error.contains("too little time"), "{error}");
}
