//! Listing: the store reports which keys are held.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Cursor, Error, Holder, Key, LockExt, Mode};

use crate::cases::case::case_group;
use crate::fixture::check::{must_acquire, release};
use crate::fixture::context::{Client, Test};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "list";
    returns_held_keys(modes) [Inspection];
    special_characters_round_trip [Inspection];
    expired_claim_is_not_listed [Inspection Expires];
    key_with_a_waiter_is_listed_once [Inspection];
    holders_agree_with_inspection(modes) [Inspection];
    more_than_a_page [Inspection ManyClaims] heavy long;
}

/// Returns the sorted keys of all pages.
async fn list_keys(client: &Client, prefix: &str) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    let mut cursor: Option<Cursor> = None;
    loop {
        let page = client.list(prefix, cursor.as_ref()).await.expect("list failed");
        let returned: Vec<_> = page.keys.iter().map(|key| key.as_str().to_owned()).collect();
        assert_eq!(
            returned.iter().collect::<HashSet<_>>().len(),
            returned.len(),
            "duplicate key in {returned:?}"
        );
        names.extend(returned);
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    names.sort_unstable();
    // Some stores return a key on more than one page.
    names.dedup();
    names
}

async fn returns_held_keys(t: Test, mode: Mode) {
    let a = t.client().await;
    let b = t.client().await;
    let key = t.key("held");
    let other = t.key("other");
    assert_eq!(list_keys(&b, &key).await, Vec::<String>::new(), "never held");
    let guard = must_acquire(&*a, t.request_with_mode(&key, mode)).await;
    let another = must_acquire(&*a, t.request_with_mode(&other, mode)).await;
    assert_eq!(list_keys(&b, &key).await, [key.as_str()]);
    assert_eq!(list_keys(&b, "case:held:").await, [key.as_str()]);
    let mut all = list_keys(&b, "").await;
    let mut both = vec![key.clone(), other];
    all.retain(|name| name.starts_with("case:"));
    both.sort_unstable();
    assert_eq!(all, both);
    release(&guard).await;
    assert_eq!(list_keys(&b, &key).await, Vec::<String>::new(), "the key was released");
    release(&another).await;
}

async fn special_characters_round_trip(t: Test) {
    let client = t.client().await;
    let names = [".", "..", ".a", " a ", "a/b", "a/b/c", "a%2Fb", "A", "é🔒", "*?[a]\\", "a\0\n"];
    let mut guards = Vec::new();
    for name in names {
        t.track_key(name);
        guards.push(must_acquire(&*client, t.request(name)).await);
    }
    for prefix in ["", ".", "..", "a", "a/", "a/b", "A", "é", " ", "*", "*?[a]\\", "b"] {
        let mut expected: Vec<_> = names.into_iter().filter(|n| n.starts_with(prefix)).collect();
        expected.sort_unstable();
        assert_eq!(list_keys(&client, prefix).await, expected, "with the prefix {prefix:?}");
    }
    for guard in &guards {
        release(guard).await;
    }
}

async fn expired_claim_is_not_listed(t: Test) {
    let key = t.key("a");
    let client = t.warm_client(t.short_ttl()).await;
    let _guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    assert_eq!(list_keys(&client, &key).await, [key.as_str()]);
    t.wait_for_expiry().await;
    assert_eq!(list_keys(&client, &key).await, Vec::<String>::new(), "expired");
}

async fn key_with_a_waiter_is_listed_once(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let list_then_release = async {
        // Give the waiter time to join the store's queue, if it has one.
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(list_keys(&a, &key).await, [key.as_str()]);
        release(&guard).await;
    };
    let (next, ()) = tokio::join!(must_acquire(&*b, t.request(&key)), list_then_release);
    release(&next).await;
}

async fn holders_agree_with_inspection(t: Test, mode: Mode) {
    let names = ["unused", "held", "released", "é ' \\"].map(|name| t.key(name));
    let keys = names.each_ref().map(|name| Key::new(name).expect("invalid key"));
    let holder = t.client().await;
    let reader = t.client().await;
    let mut guards = Vec::new();
    for name in &names[1..] {
        let request = t.request_with_mode(name, mode).ttl(t.long_ttl()).label(name);
        guards.push(must_acquire(&*holder, request).await);
    }
    release(&guards[1]).await;

    // The times change between two reads.
    let summary = |holder: Holder| {
        let known = [holder.held_for, holder.claimed_ago, holder.expires_in].map(|it| it.is_some());
        (
            holder.mode,
            holder.fence,
            holder.token,
            holder.label,
            holder.holders,
            holder.waiting,
            known,
        )
    };
    let holders = reader.administer().holders(&keys).await.expect("failed to read the holders");
    let expected = [false, true, false, true];
    assert!(holders.iter().map(Option::is_some).eq(expected), "{holders:?}");
    for (key, holder) in keys.iter().zip(holders) {
        let inspected = reader.inspect(key).await.expect("inspect failed");
        assert_eq!(holder.map(summary), inspected.map(summary));
    }
    match reader.administer().held(&keys).await {
        Err(Error::Unsupported(_)) => {}
        held => assert_eq!(held.expect("failed to read the keys"), expected),
    }
    for guard in &guards {
        release(guard).await;
    }
}

/// More keys than any backend scans for one page.
const MANY: usize = 1100;

async fn more_than_a_page(t: Test) {
    let client = t.client().await;
    let mut keys: Vec<_> = (0..MANY).map(|_| t.key("many")).collect();
    let tasks = keys.iter().map(|key| {
        let client = Arc::clone(&client);
        let request = t.request(key).ttl(t.long_ttl());
        tokio::spawn(async move { must_acquire(&*client, request).await })
    });
    let mut guards = Vec::new();
    for task in tasks.collect::<Vec<_>>() {
        guards.push(task.await.expect("task panicked"));
    }
    keys.sort_unstable();
    let returned = list_keys(&client, "case:many:").await;
    assert_eq!(returned.len(), MANY);
    assert_eq!(returned, keys);
    for guard in &guards {
        release(guard).await;
    }
}
