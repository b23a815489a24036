//! Inspection: the store reports who holds a key.

use std::num::NonZeroU32;
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::{Holder, Key, LockExt, Mode, Owner, Request};

use crate::cases::case::case_group;
use crate::fixture::check::{assert_excludes, expect_not_acquired, must_acquire, release};
use crate::fixture::context::{Client, Test, WAIT_LIMIT};

case_group! { "inspection";
    reports_the_holder(modes) [Inspection];
    free_key_has_no_holder [Inspection];
    expired_claim_is_not_reported [Inspection Expires];
    counts_the_holders [Inspection Shared];
    counts_the_permits [Inspection Permits];
    refusal_names_the_holder [Inspection];
    does_not_affect_the_claim [Inspection];
    labels_round_trip [Inspection];
    longest_labels_fit_many_claims(modes) [Inspection];
    default_label_names_the_process [Inspection] engine;
}

async fn inspect_holder(client: &Client, key: &str) -> Option<Holder> {
    client.inspect(&Key::new(key).expect("invalid key")).await.expect("inspect failed")
}

async fn reports_the_holder(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode).label("checkout-7")).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    let info = inspect_holder(&b, &key).await.expect("no holder was reported");
    assert_eq!(info.label.as_deref(), Some("checkout-7"));
    assert_eq!((info.mode, info.holders), (mode, 1));
    assert_eq!(info.fence, guard.fence());
    assert!(info.token.is_none_or(|token| token == guard.token()), "wrong token: {info:?}");
    assert!(
        info.expires_in.is_none_or(|left| left <= t.short_ttl() && !left.is_zero()),
        "{info:?}"
    );
    let since = info.held_for.or(info.claimed_ago).expect("the claim's age is missing");
    assert!((Duration::from_millis(50)..WAIT_LIMIT).contains(&since), "{info:?}");
    assert_eq!(info.waiting, t.capabilities().fair.then_some(0), "wrong number of waiters");
    release(&guard).await;
}

async fn free_key_has_no_holder(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    assert_eq!(inspect_holder(&client, &key).await, None, "never held");
    release(&must_acquire(&*client, t.request(&key)).await).await;
    assert_eq!(inspect_holder(&client, &key).await, None, "the key was released");
}

async fn expired_claim_is_not_reported(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let _guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    t.wait_for_expiry().await;
    assert_eq!(inspect_holder(&client, &key).await, None, "expired");
}

async fn counts_the_holders(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let first = must_acquire(&*a, t.request(&key).shared().label("first")).await;
    let second = must_acquire(&*b, t.request(&key).shared().label("second")).await;
    let info = inspect_holder(&b, &key).await.expect("no holder was reported");
    assert_eq!((info.holders, info.mode), (2, Mode::Shared));
    assert_eq!(info.label.as_deref(), Some("first"), "expected the oldest holder");
    release(&first).await;
    let info = inspect_holder(&b, &key).await.expect("no holder was reported");
    assert_eq!((info.holders, info.label.as_deref()), (1, Some("second")));
    release(&second).await;
}

async fn counts_the_permits(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let limit = NonZeroU32::new(3).expect("zero limit");
    let first = client.permit(t.request(&key), limit).await.expect("failed to acquire a permit");
    let second = client.permit(t.request(&key), limit).await.expect("failed to acquire a permit");
    let info = inspect_holder(&client, &key).await.expect("no holder was reported");
    assert_eq!((info.holders, info.mode), (2, Mode::Permit { limit }));
    release(&first).await;
    release(&second).await;
}

async fn refusal_names_the_holder(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.normal_ttl()).await;
    let guard = must_acquire(&*a, t.request(&key).label("nightly-run")).await;
    let wait = Duration::from_millis(600);
    let refusal = expect_not_acquired(
        b.acquire(t.request(&key).timeout(wait)).await,
        "an acquire of a held key",
    );
    let info = refusal.holder.as_ref().expect("the error does not name the holder");
    assert_eq!(info.label.as_deref(), Some("nightly-run"));
    assert!(refusal.to_string().contains("nightly-run"), "incomplete message: {refusal}");
    release(&guard).await;
}

async fn does_not_affect_the_claim(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key)).await;
    for _ in 0..50 {
        inspect_holder(&b, &key).await.expect("no holder was reported");
    }
    tokio::time::sleep(t.short_ttl()).await;
    assert!(guard.is_held());
    assert_excludes([&guard], &*b, t.short_request(&key), "inspection does not release the key")
        .await;
    release(&guard).await;
}

async fn labels_round_trip(t: Test) {
    let client = t.client().await;
    // No character grows more when it is escaped.
    let longest = "\u{1}".repeat(Request::MAX_LABEL_BYTES);
    for label in ["", " ", "a\nb", "'; --", "\u{0}", "🔒 straße", "%2F{}\"\\", &longest] {
        let key = t.key("a");
        let guard = must_acquire(&*client, t.request(&key).label(label)).await;
        let info = inspect_holder(&client, &key).await.expect("no holder was reported");
        assert!(
            info.label.as_deref() == Some(label) || (label.is_empty() && info.label.is_none()),
            "{label:?} was returned as {:?}",
            info.label
        );
        release(&guard).await;
    }
}

/// Exclusive claims fill a batch, and the others share one key.
async fn longest_labels_fit_many_claims(t: Test, mode: Mode) {
    const CLAIMS: u32 = 72;
    let client = t.client().await;
    let common = t.key("a");
    let requests = (0..CLAIMS).map(|index| {
        let request = match mode {
            Mode::Exclusive => t.request(&t.key("a")),
            Mode::Shared => t.request(&common).shared(),
            _ => t.request(&common).permit(NonZeroU32::new(CLAIMS).expect("zero limit")),
        };
        // Distinct labels, because a batch sends equal ones once.
        let padded = |length: usize| format!("{index:0length$}");
        let label = padded(Request::MAX_LABEL_BYTES);
        request.ttl(t.long_ttl()).label(label).owner(padded(Owner::MAX_BYTES))
    });
    let guards = join_all(requests.map(|request| must_acquire(&*client, request))).await;

    let holder = inspect_holder(&client, guards[0].key().as_str()).await;
    let label = holder.and_then(|holder| holder.label);
    assert_eq!(label.map(|label| label.len()), Some(Request::MAX_LABEL_BYTES));
    for guard in &guards {
        release(guard).await;
    }
}

async fn default_label_names_the_process(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.request(&key)).await;
    let label = inspect_holder(&client, &key).await.expect("no holder was reported").label;
    let process = format!("process {} on ", std::process::id());
    let host = label.as_deref().and_then(|label| label.strip_prefix(&process));
    assert!(host.is_some_and(|host| !host.is_empty()), "wrong default label: {label:?}");
    release(&guard).await;
}
