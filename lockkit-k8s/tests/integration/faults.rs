//! Throttling, broken connections and restarts.

use std::time::{Duration, Instant};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{
    Data, Disconnect, KubeNamespace, KubeUser, Kubernetes, Stale, Toward,
};
use lockkit_core::{Deadline, DistributedLock, Error, LockExt, Renewal, Request};
use serde_json::json;

use crate::fixture::*;

#[tokio::test]
async fn a_release_notifies_a_waiter() {
    let (namespace, user) = namespace();
    // lockkit deletes the first Lease, and clears the second.
    namespace.put_lease(&json!({ "metadata": { "name": "kept" } })).unwrap();
    for (params, name) in [("", "deleted"), ("names=raw", "kept")] {
        let other = namespace.user(&["*"]).unwrap();
        let guard = client(&user, params).acquire(name).await.unwrap();
        let waiter = tokio::spawn(client(&other, &format!("{params}&{NO_POLLING}")).acquire(name));
        eventually(Strict(LIMIT), "a watch", async || count_requests(&other, "watch") > 0).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        guard.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_throttled_client_waits_for_retry_after() {
    const FLOW_CONTROL: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let (namespace, user) = namespace();
    let admin = namespace.server().admin();
    let name = namespace.name();
    let limited = json!({
        "nominalConcurrencyShares": 0, "borrowingLimitPercent": 0,
        "limitResponse": { "type": "Reject" },
    });
    let level =
        json!({ "metadata": { "name": name }, "spec": { "type": "Limited", "limited": limited } });
    admin
        .call("POST", &format!("{FLOW_CONTROL}/prioritylevelconfigurations"), Some(&level))
        .unwrap();
    let account = json!({ "namespace": name, "name": user.name() });
    let schema = json!({ "metadata": { "name": name }, "spec": {
        "matchingPrecedence": 50,
        "priorityLevelConfiguration": { "name": name },
        "rules": [{
            "subjects": [{ "kind": "ServiceAccount", "serviceAccount": account }],
            "resourceRules": [{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"] }],
        }],
    } });
    admin.call("POST", &format!("{FLOW_CONTROL}/flowschemas"), Some(&schema)).unwrap();

    // The level serves one request at a time. An update whose body never arrives occupies it.
    let mut occupant = None;
    eventually(Strict(LIMIT), "the server throttles", async || {
        occupant = Some(Occupant::start(&namespace, &user).await);
        user.api().request("GET", &namespace.leases_path(), None).unwrap().status == 429
    })
    .await;

    let before = count_requests(&user, "get");
    let start = Instant::now();
    let waiter = tokio::spawn(client(&user, "").acquire("a"));
    eventually(Strict(LIMIT), "two retries", async || count_requests(&user, "get") >= before + 3)
        .await;
    let sent = count_requests(&user, "get") - before;
    assert!(sent as u64 <= start.elapsed().as_secs() + 1, "{sent} in {:?}", start.elapsed());
    // This comes last, because the cleanup of a failed try is not throttled.
    let lock = client(&user, "");
    let brief = Request::new("b").op_timeout(Duration::from_millis(1900));
    eventually(Strict(LIMIT), "a try fails", async || {
        let error = lock.try_acquire(brief.clone()).await.unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{error}");
        error.to_string().contains("429")
    })
    .await;
    drop(occupant);
    admin.call("DELETE", &format!("{FLOW_CONTROL}/flowschemas/{name}"), None).unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

/// A request that stays in progress until it is dropped.
struct Occupant(#[expect(dead_code, reason = "killed on drop")] tokio::process::Child);

impl Occupant {
    async fn start(namespace: &KubeNamespace<'_>, user: &KubeUser<'_>) -> Self {
        let server = namespace.server();
        let token = std::fs::read_to_string(user.token_file());
        let before = count_requests(user, "update");
        let curl = tokio::process::Command::new("curl")
            .args(["--disable", "--silent", "--noproxy", "*", "--http1.1", "--upload-file", "-"])
            .args(["--header", &format!("Authorization: Bearer {}", token.unwrap())])
            .args(["--header", "Content-Type: application/json", "--cacert"])
            .arg(server.certificates().authority())
            .arg(format!("https://{}{}/occupant", server.address(), namespace.leases_path()))
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::null())
            .kill_on_drop(true)
            .spawn();
        eventually(Strict(LIMIT), "the request arrives", async || {
            count_requests(user, "update") > before
        })
        .await;
        Self(curl.unwrap())
    }
}

#[tokio::test]
async fn a_request_on_a_dead_connection_is_repeated_and_the_idle_ones_are_replaced() {
    let (namespace, user) = namespace();
    let proxy = namespace.server().proxy().unwrap();
    let lock = open(&url(&user.kubeconfig_via(proxy.address()).unwrap(), "")).unwrap();
    let mut holder = contender(&lock, "a", LONG);
    let a = key("x");
    let b = key("y");
    tokio::try_join!(lock.inspect(&a), lock.inspect(&b), lock.ping()).unwrap();
    grant(&mut holder).await;
    // Waits for the sweep, whose response would count as a sign of life.
    eventually(Strict(LIMIT), "the sweep starts", async || count_requests(&user, "list") > 0).await;
    lock.ping().await.unwrap();
    proxy.forget(Stale::Discard);
    assert!(matches!(
        holder.renew(Deadline::after(Duration::from_secs(4))).await.unwrap(),
        Renewal::Extended(_)
    ));
    // Another dead connection would need another copy, and so a new connection.
    let opened = proxy.total();
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Extended(_)));
    assert_eq!(proxy.total(), opened);
}

#[tokio::test]
async fn a_slow_server_gets_a_bounded_number_of_connections() {
    let (namespace, user) = namespace();
    let proxy = namespace.server().proxy().unwrap();
    let lock = open(&url(&user.kubeconfig_via(proxy.address()).unwrap(), "")).unwrap();
    proxy.hold(Toward::Client);
    let tasks: Vec<_> =
        (0..50).map(|index| tokio::spawn(lock.acquire(index.to_string()))).collect();
    eventually(Strict(LIMIT), "the connections open", async || proxy.open() >= 16).await;
    assert_eq!(proxy.open(), 16);
    proxy.pass(Toward::Client);
    for task in tasks {
        task.await.unwrap().unwrap().release().await.unwrap();
    }
}

/// Without its cache, the server serves watches from etcd's history. One test covers all cases that
/// need their own server, because that is slow to start.
#[tokio::test]
async fn claims_and_waiters_survive_a_compaction_and_a_restart() {
    let builder = Kubernetes::builder().audit().arg("--watch-cache=false");
    let server = builder
        .arg("--feature-gates=CoordinatedLeaderElection=true")
        .arg("--runtime-config=coordination.k8s.io/v1beta1=true")
        .start()
        .unwrap();
    let namespace = server.namespace().unwrap();
    let proxy = server.proxy().unwrap();
    let user = namespace.user(&["*"]).unwrap();
    let other = namespace.user(&["*"]).unwrap();
    let lock = client(&user, "");
    let rival = open(&url(&other.kubeconfig_via(proxy.address()).unwrap(), NO_POLLING)).unwrap();

    // The release happens while the watch is down, and its event is compacted away.
    let guard = lock.acquire("a").await.unwrap();
    let waiter = tokio::spawn(rival.acquire("a"));
    eventually(Strict(LIMIT), "a watch", async || count_requests(&other, "watch") > 0).await;
    proxy.hold(Toward::Both);
    guard.release().await.unwrap();
    lock.acquire("b").await.unwrap().release().await.unwrap();
    server.etcd().compact().unwrap();
    proxy.disconnect(Disconnect::Reset);
    proxy.pass(Toward::Both);
    let guard = waiter.await.unwrap().unwrap();

    // This waiter reaches the server before that has loaded the Roles: it retries quickly, and its
    // certificate needs no lookup.
    let bindings =
        format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{}/rolebindings", namespace.name());
    let subjects = json!({ "subjects": [
        { "kind": "User", "name": "lockkit test client" },
        { "kind": "ServiceAccount", "name": other.name(), "namespace": namespace.name() },
    ] });
    server.admin().call("PATCH", &format!("{bindings}/{}", other.name()), Some(&subjects)).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (certificate, private_key) = server.certificates().client();
    let path = edit_kubeconfig(&user.kubeconfig(), directory.path(), |config| {
        config["users"][0]["user"] =
            json!({ "client-certificate": certificate, "client-key": private_key });
    });
    let impatient = open(&url(&path, "poll_min=10ms&poll_max=20ms")).unwrap();
    eventually(Strict(LIMIT), "the Role applies", async || impatient.ping().await.is_ok()).await;
    let waiter = tokio::spawn(impatient.acquire(Request::new("a").timeout(LONG)));
    eventually(Strict(LIMIT), "the waiter starts", async || impatient.core().waiting() > 0).await;
    server.process().restart(Data::Kept).unwrap();
    assert!(!waiter.is_finished(), "{:?}", waiter.await);
    guard.release().await.unwrap();
    assert!(waiter.await.unwrap().unwrap().fence() > guard.fence());
    assert_eq!(impatient.core().warnings(), []);

    let spec = json!({ "strategy": "OldestEmulationVersion" });
    namespace.put_lease(&json!({ "metadata": { "name": "coordinated" }, "spec": spec })).unwrap();
    let error = client(&user, "names=raw").acquire("coordinated").await.unwrap_err();
    assert!(error.to_string().contains("coordinated leader election"), "{error}");
}

#[tokio::test]
async fn a_standby_is_quiet() {
    let (namespace, user) = namespace();
    let standby = namespace.user(&["*"]).unwrap();
    let guard = client(&user, "").acquire("a").await.unwrap();
    let waiter = tokio::spawn(client(&standby, "").acquire("a"));
    eventually(Strict(LIMIT), "a watch", async || count_requests(&standby, "watch") > 0).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let before = standby.requests().unwrap().len();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let sent = standby.requests().unwrap().split_off(before);
    assert!(sent.len() <= 2, "an idle standby sent {sent:?} in 10 s");
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_client_connects_while_an_admission_webhook_delays_writes() {
    let (namespace, user) = namespace();
    // It accepts connections and never responds.
    let webhook = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let configuration = json!({ "metadata": { "name": namespace.name() }, "webhooks": [{
        "name": "policy.example.com",
        "clientConfig": { "url": format!("https://{}", webhook.local_addr().unwrap()) },
        "timeoutSeconds": 3, "failurePolicy": "Ignore", "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": namespace.name() } },
        "rules": [{
            "apiGroups": ["coordination.k8s.io"], "apiVersions": ["v1"], "resources": ["leases"],
            "operations": ["CREATE", "UPDATE"],
        }],
    }] });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    namespace.server().admin().call("POST", path, Some(&configuration)).unwrap();
    let lock = open(&format!("k8s:?kubeconfig={}", user.kubeconfig().display())).unwrap();
    eventually(Strict(LIMIT), "writes are delayed", async || {
        lock.try_acquire("first").await.is_err()
    })
    .await;
    lock.ping().await.unwrap();
    let guard = lock.acquire(Request::new("a").timeout(LIMIT)).await.unwrap();
    assert!(guard.is_held());
}
