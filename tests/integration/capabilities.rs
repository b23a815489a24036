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

use std::fmt::Write as _;
use std::path::Path;

use lockkit::{Capabilities, Consistency, Failover, Fencing, LeaseKind, Require, open};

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

fn table(backends: &[(&str, Capabilities)]) -> String {
    let mut out = String::from(
        "| URL | distributed | consistency | failover-safe | lease | minimum TTL | fencing token | fair | shared | permits | \
         re-entry across processes | inspection | forced release | release notifications | detach | minimum server |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    let yes = |b: bool| if b { "yes" } else { "no" };
    for (url, c) in backends {
        let consistency = match c.consistency {
            Consistency::Ap(_) => "AP",
            _ => "CP",
        };
        let failover = match c.failover {
            Failover::Safe => "yes",
            Failover::IfSynchronous => "if synchronous",
            _ => "no",
        };
        let lease = match c.lease {
            LeaseKind::Session => "session",
            LeaseKind::Connection => "connection",
            _ => "TTL",
        };
        let fence = match c.fencing {
            Fencing::Strict => "strict",
            Fencing::UnlessServerCrashes => "unless the server crashes",
            Fencing::UnlessClockStepsBack => "unless a clock steps back",
            _ => "none",
        };
        writeln!(
            out,
            "| `{url}` | {} | {consistency} | {failover} | {lease} | {} ms | {fence} | {} | {} | {} | {} | {} | {} | {} | {} | {} |",
            yes(c.distributed),
            c.smallest_ttl.as_millis(),
            yes(c.fair),
            yes(c.shared),
            yes(c.permits),
            yes(c.stored_reentrancy),
            yes(c.inspection),
            yes(c.forced_release),
            yes(c.push),
            yes(c.detach),
            c.min_version.unwrap_or("none"),
        )
        .unwrap();
    }
    out
}

const INTRODUCTION: &str = "\
# Capabilities

A *capability* is a property or feature that only some backends have. To make `connect` fail without one,
[require it](../guide/choosing.md#enforcing-requirements). A test generates this page from the code.

";

const LEGEND: &str = r#"| Column | Meaning |
| --- | --- |
| distributed | Clients on different machines can share the store |
| consistency | When servers fail, a CP backend favours mutual exclusion, and an AP backend favours availability |
| failover-safe | Held locks survive when a replica takes over. "if synchronous" refers to the database's replication |
| lease | What frees a crashed holder's key: the end of its TTL, of its session, or of its connection. The server limits the TTL of a session. `min_hold` keeps a key locked after the process has exited only with a TTL lease |
| fencing token | When [tokens](../guide/fencing.md) increase. Strict tokens do as long as the store keeps its committed writes |
| fair | Waiters acquire in the order of their arrival |
| shared, permits | [Read locks](../guide/kinds-of-locks.md#read-locks) and [semaphores](../guide/pools.md#permits) |
| re-entry across processes | An [owner](../guide/kinds-of-locks.md#re-entrant-locks) can acquire its lock again from another process |
| inspection, forced release | Any client can see the holder of a key, and remove it |
| release notifications | A release wakes the waiters, so they do not depend on polling |
| detach | A lock can be [handed to another process](recipes.md#handing-a-lock-to-another-process) |

## When two holders are possible

Each backend declares the faults under which two clients can hold one key, and how the earlier holder finds out.
[Guarantees](guarantees.md#when-two-holders-are-possible) has every case in a table, with its remedy.

"#;

fn page(backends: &[(&str, Capabilities)]) -> String {
    let mut out = format!("{INTRODUCTION}{}\n{LEGEND}", table(backends));
    let mut guarantees: Vec<(&str, Vec<String>)> = Vec::new();
    for (url, c) in backends {
        let (Consistency::Ap(text) | Consistency::Cp(text)) = c.consistency else {
            panic!("unhandled `Consistency` variant");
        };
        match guarantees.iter_mut().find(|(known, _)| *known == text) {
            Some((_, urls)) => urls.push(format!("`{url}`")),
            None => guarantees.push((text, vec![format!("`{url}`")])),
        }
    }
    for (text, urls) in guarantees {
        writeln!(out, "- {}: {text}", urls.join(", ")).unwrap();
    }
    out
}

#[test]
fn only_servers_meet_the_requirement_distributed() {
    let require = Require::nothing().distributed();
    for (url, capabilities) in backends() {
        let is_local = url.starts_with("memory:") || url.starts_with("sqlite:");
        assert_eq!(require.check(&capabilities).is_err(), is_local, "{url}");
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
