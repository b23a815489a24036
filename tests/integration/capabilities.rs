//! Checks the capability tables in `docs/reference/capabilities.md` against the code.
//! `UPDATE_TABLES=1 cargo test --workspace --test integration capabilities::` regenerates them.

#![cfg(all(
    feature = "sqlite",
    feature = "redis",
    feature = "etcd",
    feature = "zk",
    feature = "k8s",
    feature = "postgres",
    feature = "mysql"
))]

use std::path::Path;

use lockkit::{Capabilities, Capability, Failover, Require, open};

const KUBECONFIG: &str = "
current-context: c
contexts: [{ name: c, context: { cluster: c } }]
clusters: [{ name: c, cluster: { server: 'http://h.invalid' } }]
";

/// Returns each table row's label and capabilities. `open` does not connect, so the hosts need not
/// exist.
fn backends() -> Vec<(&'static str, Capabilities)> {
    let kubeconfig = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&kubeconfig, KUBECONFIG).unwrap();
    let k8s = format!("k8s:?kubeconfig={}", kubeconfig.path().display());
    let all = [
        ("memory:", "memory:"),
        ("memory:?fair=true", "memory:?fair=true"),
        ("sqlite:", "sqlite:locks.db"),
        ("sqlite:?strategy=version", "sqlite:locks.db?strategy=version"),
        ("redis:", "redis://h"),
        ("redis:?fair=true", "redis://h?fair=true"),
        ("redis:?stored_reentrancy=true", "redis://h?stored_reentrancy=true"),
        ("redis+sentinel:", "redis+sentinel://h/name"),
        ("redis+cluster:", "redis+cluster://h"),
        ("redlock:", "redlock://a,b,c"),
        ("etcd:", "etcd://h"),
        ("zk:", "zk://h"),
        ("k8s:", &k8s),
        ("postgres:", "postgres://h"),
        ("postgres:?durability=relaxed", "postgres://h?durability=relaxed"),
        ("postgres:?strategy=version", "postgres://h?strategy=version"),
        ("postgres:?strategy=for-update", "postgres://h?strategy=for-update"),
        ("postgres:?strategy=advisory", "postgres://h?strategy=advisory"),
        ("postgres:?strategy=advisory&fences=false", "postgres://h?strategy=advisory&fences=false"),
        ("mysql:", "mysql://h/db"),
        ("mysql:?strategy=version", "mysql://h/db?strategy=version"),
        ("mysql:?strategy=for-update", "mysql://h/db?strategy=for-update"),
        ("mysql:?strategy=advisory", "mysql://h/db?strategy=advisory"),
        ("mysql:?strategy=advisory&fences=false", "mysql://h/db?strategy=advisory&fences=false"),
    ];
    let capabilities = |url| open(url).unwrap().core().capabilities().clone();
    all.map(|(label, url)| (label, capabilities(url))).into()
}

const INTRODUCTION: &str = "\
# Capabilities

A *capability* is a property or feature that only some backends have. To make `connect` fail without one,
[require it](../guide/choosing.md#enforcing-requirements) by the name in its column. A test generates this page from the
code.

";

const LEGEND: &str = "
- `cp`: when servers fail, the backend favours mutual exclusion over availability.
- `fenced`: it issues fencing tokens. With `strictly-fenced`, they increase as long as the store keeps its committed
  writes. Otherwise a clock that steps back, or with `durability=relaxed` a crash, can lower them.
- `fair`: waiters acquire in the order of their arrival.
- `shared`, `permits`, `stored-reentrancy`, `detach`: it has read locks, semaphores, re-entry across processes and
  tickets, which are [kinds of locks](../guide/kinds-of-locks.md).
- `inspection`, `forced-release`: any client can see the holder of a key, and remove it.
- `push`: release notifications wake the waiters, so they do not depend on polling.
- `failover-safe`: held locks survive when a replica takes over. On SQL, replication must be synchronous.
- `distributed`: clients on different machines can share the store.

The requirement `detach` rules out the locks that end with a session or a connection. It therefore also suits code that
needs a `min_hold` to outlast its process, a TTL outside ZooKeeper's limits, or more keys at once than a SQL `pool`.

Some URL parameters change a backend's row:

| URL | Gains | Loses |
| --- | --- | --- |
";

/// Whether the backend has `capability` on some deployment.
fn has(backend: &Capabilities, capability: Capability) -> bool {
    let is_conditional =
        capability == Capability::FailoverSafe && backend.failover == Failover::IfSynchronous;
    backend.has(capability) || is_conditional
}

fn row(cells: impl IntoIterator<Item = String>) -> String {
    format!("| {} |\n", cells.into_iter().collect::<Vec<_>>().join(" | "))
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

/// The names of the capabilities that only `backend` has.
fn only_in(backend: &Capabilities, other: &Capabilities) -> String {
    let only = Capability::all().filter(|each| has(backend, *each) && !has(other, *each));
    only.map(|capability| code(capability.name())).collect::<Vec<_>>().join(", ")
}

fn page(backends: &[(&str, Capabilities)]) -> String {
    let names = Capability::all().map(|capability| code(capability.name()));
    let header: Vec<_> =
        ["URL".into()].into_iter().chain(names).chain(["Minimum TTL".into()]).collect();
    let mut defaults = row(header.clone()) + &row(header.iter().map(|_| "---".into()));
    let mut variants = String::new();

    for (url, backend) in backends {
        if let Some((scheme, _)) = url.split_once('?') {
            let (_, default) = backends.iter().find(|(each, _)| *each == scheme).unwrap();
            variants += &row([code(url), only_in(backend, default), only_in(default, backend)]);
        } else {
            let cells = Capability::all().map(|each| if has(backend, each) { "yes" } else { "no" });
            let ttl = humantime::format_duration(backend.smallest_ttl).to_string();
            defaults += &row([code(url)].into_iter().chain(cells.map(String::from)).chain([ttl]));
        }
    }
    format!("{INTRODUCTION}{defaults}{LEGEND}{variants}")
}

#[test]
fn only_servers_meet_the_requirement_distributed() {
    let require = Require::nothing().distributed();
    for (url, capabilities) in backends() {
        let is_local = url.starts_with("memory:") || url.starts_with("sqlite:");
        let refusal = require.check(&capabilities).err().map(|error| error.to_string());
        assert_eq!(refusal.is_some(), is_local, "{url}");
        assert!(refusal.is_none_or(|message| message.contains("one machine only")), "{url}");
    }
}

#[test]
fn documented_capabilities_match_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/capabilities.md");
    let page = page(&backends());
    if std::env::var_os("UPDATE_TABLES").is_some() {
        return std::fs::write(&path, &page).unwrap();
    }
    let hint = "the table is out of date; rerun with UPDATE_TABLES=1 and review the diff";
    assert_eq!(std::fs::read_to_string(&path).unwrap_or_default(), page, "{hint}");
}
