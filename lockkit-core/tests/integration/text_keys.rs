//! Methods that take a key accept text, and validate it.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::fencing::FenceCheck;
use lockkit_core::{Error, JobOutcome, Key, LockExt, Memory, Result, Which, blocking};

const PERIOD: Duration = Duration::from_hours(1);

fn is_refused<T>(result: Result<T>) -> bool {
    matches!(result, Err(Error::Configuration(_)))
}

#[tokio::test]
async fn text_names_the_same_key() {
    let lock = Memory::new();
    let key = Key::new("job").unwrap();
    let outcome = lock.once_per(&key, PERIOD, |_| async { Ok::<_, Error>(()) }).await.unwrap();
    assert!(matches!(outcome, JobOutcome::Ran(())));

    assert!(lock.last_success("job").await.unwrap().is_some());
    assert!(lock.last_success("other").await.unwrap().is_none());
    assert!(lock.forget_job(String::from("job")).await.unwrap());
    assert!(lock.last_success(&key).await.unwrap().is_none());

    let guard = lock.acquire(&key).await.unwrap();
    assert_eq!(lock.observe("job").next().await.unwrap().unwrap().token, Some(guard.token()));
    assert_eq!(FenceCheck::from_token("job", 1).unwrap().name(), b"job");
}

#[tokio::test]
async fn invalid_text_is_a_configuration_error() {
    let lock = Memory::new();
    for text in [String::new(), "k".repeat(Key::MAX_BYTES + 1)] {
        assert!(is_refused(lock.last_success(&text).await));
        assert!(is_refused(lock.forget_job(&text).await));
        assert!(is_refused(lock.observe(&text).next().await));
        assert!(is_refused(FenceCheck::from_token(&text, 1)));
        assert!(is_refused(FenceCheck::from_tokens([(&text, 1)])));
    }
}

#[test]
fn the_blocking_api_accepts_and_validates_text() {
    let lock = blocking::Lock::new(Arc::new(Memory::new()));
    let outcome = lock.once_per("job", PERIOD, |_| Ok::<_, Error>(())).unwrap();
    assert!(matches!(outcome, JobOutcome::Ran(())));
    assert!(lock.last_success("job").unwrap().is_some());
    assert!(lock.forget_job("job").unwrap());

    let _guard = lock.acquire("k").unwrap();
    assert!(lock.inspect("k").unwrap().is_some());
    assert!(lock.observe("k").next().unwrap().unwrap().is_some());
    assert!(lock.force_release("k", Which::Whoever).unwrap());

    assert!(is_refused(lock.last_success("")));
    assert!(is_refused(lock.forget_job("")));
    assert!(is_refused(lock.inspect("")));
    assert!(is_refused(lock.observe("").next().unwrap()));
    assert!(is_refused(lock.force_release("", Which::Whoever)));
}
