//! Key names: different names are different locks, and equal names are the same lock.

use std::sync::Arc;

use lockkit_core::{DistributedLock, Error, LockExt};

use crate::cases::case::case_group;
use crate::fixture::check::{
    assert_busy, assert_free, expect_error, must_acquire, must_try_acquire, release,
};
use crate::fixture::context::Test;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "names";
    different_names_are_different_locks heavy;
    same_name_is_the_same_lock heavy;
    longest_name;
    names_that_differ_in_the_last_byte safety;
    too_long_or_empty_is_refused_before_any_io;
    auxiliary_keys_do_not_collide_with_locks heavy;
}

/// Names that a lossy encoding, a collation, path normalization or pattern matching could confuse.
const NAMES: &[&str] = &[
    "a",
    "A",
    "á",
    "a\u{301}",
    "ａ",
    "а",
    "job",
    "Job",
    "JOB",
    "job ",
    "job  ",
    " job",
    "job\t",
    "job\n",
    "job\r\n",
    "job\0",
    "job\0x",
    "straße",
    "strasse",
    "STRASSE",
    "é",
    "e\u{301}",
    "ı",
    "i",
    "İ",
    "ǆ",
    "ﬁ",
    "fi",
    "a/b",
    "a%2Fb",
    "a%2fb",
    "a%252Fb",
    "a_b",
    "a-b",
    "a.b",
    "a:b",
    "a\\b",
    "a b",
    "a+b",
    "a%20b",
    "/",
    "//",
    "%2F",
    "/a",
    "a/",
    "a//b",
    "a/./b",
    "a/../b",
    "b",
    "file:///var/x",
    ".",
    "..",
    "...",
    "%2E",
    "%2E%2E",
    ".a",
    "a.",
    "./a",
    "~",
    "zookeeper",
    "{a}",
    "{a}b",
    "{}",
    "{",
    "}",
    "{a",
    "a}",
    "[a]",
    "a*",
    "a?",
    "*",
    "?",
    "%",
    "_",
    "%%",
    "%_",
    "100%",
    "100%25",
    "'",
    "''",
    "\"",
    "`",
    "; DROP TABLE x; --",
    "\\",
    "\\0",
    "\\x00",
    "$1",
    "?1",
    "\0",
    "\0\0",
    "\u{1}",
    "\u{7f}",
    "\u{99}",
    "\u{200b}",
    "a\u{200b}",
    "\u{feff}a",
    "\u{fffd}",
    "🔒",
    "🔓",
    "👨‍👩‍👧",
    "👨",
    "日本",
    "0",
    "00",
    "1",
    "01",
    "1.0",
    "null",
    "NULL",
    "true",
    " ",
    "  ",
    "order:lock:1001",
    "order:lock:100",
    "order:lock:10011",
    "order:lock",
    "order",
];

async fn different_names_are_different_locks(t: Test) {
    let client = t.client().await;
    let mut guards = Vec::new();
    for name in NAMES {
        t.track_key(name);
        let why = format!("{name:?} must not collide with an earlier name");
        let guard = must_try_acquire(&*client, t.request(name).ttl(t.long_ttl()), &why).await;
        assert_eq!(guard.key().as_str(), *name);
        guards.push(guard);
    }
    for guard in guards {
        release(&guard).await;
    }
}

async fn same_name_is_the_same_lock(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    for name in NAMES {
        let guard = must_acquire(&*a, t.request(name).ttl(t.long_ttl())).await;
        assert_busy(&*b, t.request(name), &format!("{name:?} is held by another client")).await;
        release(&guard).await;
        assert_free(&*b, t.request(name), &format!("{name:?} was released")).await;
    }
}

async fn longest_name(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    for name in
        ["x".repeat(512), "é".repeat(256), "/".repeat(512), "🔒".repeat(128), "\0".repeat(512)]
    {
        t.track_key(&name);
        let guard = must_acquire(&*a, t.request(&name)).await;
        assert_busy(&*b, t.request(&name), "the 512-byte key is held").await;
        release(&guard).await;
    }
}

async fn names_that_differ_in_the_last_byte(t: Test) {
    let client = t.client().await;
    for length in [63, 127, 191, 254, 255, 511] {
        let stem = "k".repeat(length);
        let [one, two] = ["1", "2"].map(|end| format!("{stem}{end}"));
        let first = must_acquire(&*client, t.request(&one)).await;
        let why = format!("the {}-byte names differ in the last byte", length + 1);
        let second = must_try_acquire(&*client, t.request(&two), &why).await;
        let stem = must_try_acquire(
            &*client,
            t.request(&stem),
            "the name is only a prefix of the held names",
        )
        .await;
        for guard in [first, second, stem] {
            release(&guard).await;
        }
    }
}

async fn too_long_or_empty_is_refused_before_any_io(t: Test) {
    let client = t.faulty().await;
    for name in [String::new(), "x".repeat(513), "é".repeat(257), "x".repeat(100_000)] {
        let length = name.len();
        for result in [
            client.acquire(name.as_str()).await.map(Some),
            client.try_acquire(name.as_str()).await,
            client.shared(name.as_str()).await.map(Some),
        ] {
            let refusal = expect_error(result, &format!("a key of {length} bytes"));
            assert!(matches!(refusal, Error::Configuration(_)), "{length} bytes: {refusal:?}");
        }
    }
    assert!(client.log().is_empty(), "an invalid key was sent to the store");
}

/// Auxiliary keys that a backend derives from a lock's name must not collide with other locks.
async fn auxiliary_keys_do_not_collide_with_locks(t: Test) {
    let client = t.client().await;
    let key = "job:1".to_owned();
    t.track_key(&key);
    let guard = must_acquire(&*client, t.request(&key)).await;
    let affixes =
        ["", "lockkit:", "lock:", "fence", ":fence", "/fence", ".fence", "-fence", "\u{ff}"];
    for prefix in affixes {
        for suffix in affixes {
            let name = format!("{prefix}{key}{suffix}");
            if name != key {
                let why = format!("{name:?} must not collide with {key:?}");
                assert_free(&*client, t.request(&name), &why).await;
            }
        }
    }
    assert!(guard.is_held());
    let other: Arc<dyn DistributedLock> = t.client().await;
    assert_busy(&*other, t.request(&key), "the key is still held").await;
    release(&guard).await;
}
