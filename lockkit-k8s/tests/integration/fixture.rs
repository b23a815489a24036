//! Helpers for creating clients and Leases.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use conformance_tests::servers::{KubeNamespace, KubeUser, Kubernetes};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Key, Mode, Result, Stage,
};
use lockkit_k8s::K8sLock;
use serde_json::{Value, json};

/// The timeout for a step whose latency is not the subject of the test.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// A TTL that does not end during a test.
pub(crate) const LONG: Duration = Duration::from_secs(600);

/// Parameters with which only a notification can end a wait within [`LIMIT`].
pub(crate) const NO_POLLING: &str = "poll_min=10m&poll_max=10m";

/// A new namespace on the shared server, and a user with all permissions on its Leases.
pub(crate) fn namespace() -> (KubeNamespace<'static>, KubeUser<'static>) {
    let namespace = Kubernetes::shared().unwrap().namespace().unwrap();
    let user = namespace.user(&["*"]).unwrap();
    (namespace, user)
}

pub(crate) fn open(url: &str) -> Result<K8sLock> {
    K8sLock::from_url(&ConnectUrl::parse(url)?)
}

pub(crate) fn url(kubeconfig: &Path, params: &str) -> String {
    let path = kubeconfig.display();
    format!("k8s:?kubeconfig={path}&ttl=10m&op_timeout=20s&timeout=60s&{params}")
}

pub(crate) fn client(user: &KubeUser<'_>, params: &str) -> K8sLock {
    open(&url(&user.kubeconfig(), params)).unwrap()
}

/// Writes a changed copy of the kubeconfig `from` to `directory`.
pub(crate) fn edit_kubeconfig(
    from: &Path,
    directory: &Path,
    edit: impl FnOnce(&mut Value),
) -> PathBuf {
    let mut config = serde_json::from_slice(&fs::read(from).unwrap()).unwrap();
    edit(&mut config);
    let path = directory.join("kubeconfig");
    fs::write(&path, config.to_string()).unwrap();
    path
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

/// A claim that nothing renews or releases unless the test does.
pub(crate) fn contender(lock: &K8sLock, name: &str, ttl: Duration) -> Box<dyn Contender> {
    lock.contend(Claim::new(key(name), Mode::Exclusive, ttl))
}

/// Returns the fencing token and the lease.
pub(crate) async fn grant(contender: &mut Box<dyn Contender>) -> (u64, lockkit_core::Lease) {
    match contender.attempt(Stage::Try, Deadline::after(LIMIT)).await.unwrap() {
        Attempt::Granted { fence, lease } => (fence.unwrap(), lease),
        busy => panic!("not granted: {busy:?}"),
    }
}

/// The Lease of another program.
pub(crate) fn foreign_lease(name: &str, seconds: u32, renew_time: &str) -> Value {
    let spec = json!({ "holderIdentity": "other", "leaseDurationSeconds": seconds, "renewTime": renew_time });
    json!({ "metadata": { "name": name }, "spec": spec })
}

pub(crate) fn only_lease(namespace: &KubeNamespace<'_>) -> Value {
    let mut leases = namespace.leases().unwrap();
    assert_eq!(leases.len(), 1, "{leases:?}");
    leases.remove(0)
}

pub(crate) fn name_of(lease: &Value) -> &str {
    lease["metadata"]["name"].as_str().unwrap()
}

pub(crate) fn count_requests(user: &KubeUser<'_>, verb: &str) -> usize {
    user.requests().unwrap().iter().filter(|sent| *sent == verb).count()
}

pub(crate) fn has_warning(lock: &K8sLock, text: &str) -> bool {
    lock.core().warnings().iter().any(|warning| warning.contains(text))
}
