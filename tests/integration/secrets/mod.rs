//! A password in a key or label is masked wherever the library formats it.

#[cfg(all(feature = "metrics", feature = "tracing"))]
mod monitoring;
#[cfg(all(feature = "redis", feature = "cp", feature = "k8s", feature = "postgres"))]
mod servers;

use std::error::Error as StdError;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit::fencing::FenceCheck;
use lockkit::{Cursor, DistributedLock, Error, Key, LockExt, Memory, Request};
use lockkit_core::support::{BackendError, Outcome};

const KEY: &str = "sync:postgres://app:hunter2@db/shop";
const MASKED: &str = "sync:postgres://app:***@db/shop";

const HOUR: Duration = Duration::from_hours(1);

fn key() -> Key {
    Key::new(KEY).unwrap()
}

fn request() -> Request {
    Request::new(KEY).label(KEY)
}

/// Formats `error` and its sources in every way.
fn all_forms(error: &(dyn StdError + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(|error| format!("{error}\n{error:?}\n{error:#?}\n")).collect()
}

fn debug(value: impl Debug) -> String {
    format!("{value:?}\n{value:#?}")
}

/// Asserts that each text quotes the key, without its password.
#[track_caller]
fn assert_masked(texts: &[String]) {
    let is_masked = |text: &&String| text.contains(MASKED) && !text.contains("hunter2");
    let wrong: Vec<_> = texts.iter().filter(|text| !is_masked(text)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn errors_mask_the_password() {
    let lock = Faulty::new(Arc::new(Memory::new()));
    let mut errors = vec![Error::NotHeld(key()), Error::overtaken(key(), 1, 2)];

    let guard = lock.acquire(request().shared().owner("a")).await.unwrap();
    errors.push(lock.acquire(request()).await.unwrap_err());
    errors.push(lock.acquire(request().owner("a")).await.unwrap_err());
    errors.push(lock.acquire(request().permit(2.try_into().unwrap())).await.unwrap_err());
    errors.push(guard.detach().await.unwrap_err());
    guard.release().await.unwrap();

    errors.push(lock.any([KEY, KEY]).await.unwrap_err());
    errors.push(lock.any([request().shared()]).await.unwrap_err());
    errors.push(lockkit::all([lock.acquire(KEY), lock.acquire(KEY)]).await.unwrap_err());

    let ticket = lock.acquire(request()).await.unwrap().detach().await.unwrap();
    errors.push(lock.resume(&ticket.replace("/memory/", "/other/")).await.unwrap_err());

    let guard = lock.resume(&ticket).await.unwrap();
    lock.next(Op::Renew, Fault::Hang);
    errors.extend(guard.extend().await.err());
    lock.every(Op::Release, Fault::Hang);
    errors.push(guard.release().await.unwrap_err());

    assert_masked(&errors.iter().map(|error| all_forms(error)).collect::<Vec<_>>());
}

#[test]
fn a_source_that_quotes_a_password_is_masked_and_withheld() {
    let denied = |name: &str| std::io::Error::other(format!("no access to '{name}' here"));
    let stored = key().encoded().into_owned();
    for name in [KEY, &stored] {
        let error = Error::permission("denied").with_source(denied(name));
        let backend = BackendError::<()>::from_error(&error, Outcome::Rejected);
        assert_masked(&[all_forms(&error), all_forms(&backend)]);
    }

    let ordinary = Error::permission("denied").with_source(denied("user:alice@example.com"));
    assert!(ordinary.to_string().ends_with("'user:alice@example.com' here"));
    assert!(ordinary.source().unwrap().source().unwrap().is::<std::io::Error>());
}

#[test]
fn a_masked_error_stays_whole_as_a_source() {
    let inner = Error::NotHeld(Key::new("password=hunter2").unwrap());
    let outer = Error::unavailable("failed").with_source(Arc::new(inner));
    assert!(outer.to_string().contains("`password=***` is not held"), "{outer}");
    assert!(outer.source().unwrap().source().is_some());
}

#[tokio::test(start_paused = true)]
async fn debug_output_masks_the_password() {
    let memory = Arc::new(Memory::new());
    let lock = Faulty::new(memory.clone());
    let mut events = lock.core().events();
    let owned = request().owner(KEY);
    let mut texts = vec![debug(key()), debug(&owned), debug(lockkit::Owner::new(KEY))];
    texts.push(debug(lock.acquire(owned.clone())));
    texts.push(debug(lock.try_acquire(owned.clone())));
    texts.push(debug(Cursor::new(KEY)));

    let guard = lock.acquire(owned).await.unwrap();
    let holder = lock.inspect(&key()).await.unwrap().unwrap();
    let mut observer = lock.observe(key());
    observer.next().await.unwrap();
    texts.extend([holder.to_string(), debug(&holder), debug(&observer), debug(&guard)]);
    texts.extend([debug(&memory), debug(&lock), debug(lock.core()), debug(lock.log())]);
    texts.push(debug(lock.list("", None).await.unwrap()));

    let check = FenceCheck::from_token(key(), 7).unwrap();
    texts.extend([debug(&check), debug(check.redis("GET", "stock", &[]))]);
    guard.release().await.unwrap();

    let job = async |_| Ok::<_, Error>(debug(lock.jobs("").await?));
    texts.push(debug(lock.once_per(request(), HOUR, job).await.unwrap()));
    texts.push(debug(memory.all([request()]).await.unwrap()));
    texts.extend(std::iter::from_fn(|| events.try_recv()).map(debug));

    assert_masked(&texts);
}

#[tokio::test]
async fn a_key_as_data_is_exact() {
    let lock = Memory::new();
    let guard = lock.acquire(request()).await.unwrap();
    assert_eq!(guard.key().as_str(), KEY);
    assert_eq!(lock.list("", None).await.unwrap().keys, [key()]);
    assert_eq!(lock.inspect(&key()).await.unwrap().unwrap().label.unwrap(), KEY);

    // Only the passwords of the two keys differ.
    assert!(lock.try_acquire(MASKED).await.unwrap().is_some());
}
