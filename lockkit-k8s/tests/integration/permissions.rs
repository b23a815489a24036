//! Roles that lack a verb, and missing namespaces.

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::KubeUser;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{Deadline, DistributedLock, Error, LockExt};
use lockkit_k8s::{DESCRIPTOR, K8sLock};
use serde_json::json;

use crate::fixture::*;

/// The verbs of the Role that `lockkit schema k8s` prints.
fn role_verbs() -> Vec<String> {
    let role = DESCRIPTOR.schema.unwrap()(ConnectUrl::parse("k8s:").unwrap().params_mut()).unwrap();
    let verbs = role.split_once("verbs: [").unwrap().1.trim_end().trim_end_matches(']');
    verbs.split(", ").map(str::to_owned).collect()
}

/// Removes `missing` from the user's Role, and checks that the diagnostics name it.
async fn client_without(user: &KubeUser<'_>, missing: &str) -> K8sLock {
    let verbs = role_verbs();
    let verbs: Vec<_> = verbs.iter().map(String::as_str).filter(|verb| *verb != missing).collect();
    user.set_verbs(&verbs).unwrap();
    let lock = client(user, "");
    let server = lock.administer().servers().await.unwrap().remove(0);
    let warnings: Vec<_> = server.warnings().collect();
    assert_eq!(warnings.len(), usize::from(!missing.is_empty()), "{warnings:?}");
    assert!(
        warnings.iter().all(|each| each.text().contains(&format!("`{missing}`"))),
        "{warnings:?}"
    );
    lock
}

fn assert_names(error: &Error, verb: &str) {
    let names_verb = error.to_string().contains(&format!("cannot {verb} "));
    assert!(matches!(error, Error::Permission(_)) && names_verb, "{error}");
}

#[tokio::test]
async fn the_printed_role_is_sufficient() {
    let (namespace, user) = namespace();
    let lock = client_without(&user, "").await;
    lock.ping().await.unwrap();
    let guard = lock.acquire("a").await.unwrap();
    assert_eq!(lock.list("", None).await.unwrap().keys, [key("a")]);
    guard.release().await.unwrap();
    lock.close(LIMIT).await;
    assert!(namespace.leases().unwrap().is_empty());
    assert!(lock.core().warnings().is_empty());
}

#[tokio::test]
async fn ping_names_a_missing_essential_verb() {
    let (_namespace, user) = namespace();
    for verb in ["get", "create", "update"] {
        let lock = client_without(&user, verb).await;
        assert_names(&lock.ping().await.unwrap_err(), verb);
        if verb == "create" {
            assert_names(&lock.acquire("a").await.unwrap_err(), verb);
        }
    }
}

#[tokio::test]
async fn without_delete_a_release_clears_the_lease() {
    let (namespace, user) = namespace();
    let lock = client_without(&user, "delete").await;
    for _ in 0..2 {
        lock.try_acquire("a").await.unwrap().unwrap().release().await.unwrap();
    }
    assert_eq!(only_lease(&namespace)["spec"]["holderIdentity"], "");
    assert!(has_warning(&lock, "allow `delete`"));
}

#[tokio::test]
async fn without_list_only_listing_and_sweeps_fail() {
    let (_namespace, user) = namespace();
    let lock = client_without(&user, "list").await;
    lock.acquire("a").await.unwrap().release().await.unwrap();
    assert_names(&lock.list("", None).await.unwrap_err(), "list");
    eventually(Strict(LIMIT), "a warning", async || has_warning(&lock, "`list`")).await;
}

#[tokio::test]
async fn without_watch_waiters_poll() {
    let (_namespace, user) = namespace();
    let lock = client_without(&user, "watch").await;
    let guard = client(&user, "").acquire("a").await.unwrap();
    let waiter = tokio::spawn(lock.acquire("a"));
    eventually(Strict(LIMIT), "a warning", async || has_warning(&lock, "`watch`")).await;
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_role_can_be_limited_to_one_existing_lease() {
    let (namespace, _) = namespace();
    namespace.put_lease(&json!({ "metadata": { "name": "leader" } })).unwrap();
    let rules = json!([{
        "apiGroups": ["coordination.k8s.io"], "resources": ["leases"],
        "resourceNames": ["leader"], "verbs": ["get", "update", "watch"],
    }]);
    let lock = client(&namespace.user_with_rules(&rules).unwrap(), "names=raw");
    lock.ping().await.unwrap();
    lock.acquire("leader").await.unwrap().release().await.unwrap();
    assert_names(&lock.acquire("other").await.unwrap_err(), "get");
    lock.close(LIMIT).await;
    assert_eq!(lock.core().warnings(), []);
}

#[tokio::test]
async fn a_missing_namespace_is_a_configuration_error() {
    let url = url(&namespace().0.server().kubeconfig(), "").replace("k8s:?", "k8s://absent?");
    let lock = open(&url).unwrap();
    for error in [lock.ping().await.unwrap_err(), lock.acquire("a").await.unwrap_err()] {
        assert!(matches!(error, Error::Configuration(_)), "{error}");
        assert!(error.to_string().contains("\"absent\" not found"), "{error}");
    }
}

#[tokio::test]
async fn a_full_quota_rejects_only_new_keys() {
    let (namespace, user) = namespace();
    let lock = client(&user, "");
    let mut holder = contender(&lock, "held", LONG);
    grant(&mut holder).await;
    // No controller runs, so the test also writes the status.
    let path = format!("/api/v1/namespaces/{}/resourcequotas", namespace.name());
    let admin = namespace.server().admin();
    let one = json!({ "count/leases.coordination.k8s.io": "1" });
    let quota = json!({ "metadata": { "name": "q" }, "spec": { "hard": one } });
    admin.call("POST", &path, Some(&quota)).unwrap();
    let status = json!({ "status": { "hard": one, "used": one } });
    admin.call("PATCH", &format!("{path}/q/status"), Some(&status)).unwrap();
    eventually(Strict(LIMIT), "a warning", async || {
        lock.ping().await.unwrap();
        has_warning(&lock, "exceeded quota")
    })
    .await;
    assert!(lock.try_acquire("new").await.unwrap_err().is_retryable());
    assert!(client(&user, "").try_acquire("held").await.unwrap().is_none());
    holder.renew(Deadline::after(LIMIT)).await.unwrap();
    holder.release(Deadline::after(LIMIT)).await.unwrap();
}

/// The API server charges a `create` to the quota before it finds that the Lease exists.
#[tokio::test]
async fn trying_a_busy_key_sends_no_create() {
    let (namespace, user) = namespace();
    let rival = namespace.user(&["*"]).unwrap();
    let guard = client(&user, "").acquire("a").await.unwrap();
    assert!(client(&rival, "").try_acquire("a").await.unwrap().is_none());
    eventually(Strict(LIMIT), "the read is logged", async || count_requests(&rival, "get") > 0)
        .await;
    assert_eq!(count_requests(&rival, "create"), 0);
    guard.release().await.unwrap();
}
