//! Divides the suite between the tiers of `scripts/test.sh`.

use std::sync::LazyLock;

use conformance_tests::{Case, Plan, Subject};

/// The default configuration of each store.
static STORES: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let rows = include_str!("../../scripts/test/stores.tsv").lines();
    rows.filter(|row| !row.starts_with('#')).filter_map(|row| row.split('\t').next()).collect()
});

/// What the CI tier runs, in addition to the safety cases on every configuration of its [`Portion`].
pub(crate) fn plan() -> Plan<'static> {
    // No default configuration has stored re-entrancy, so `redis-hash` runs its cases.
    static STORE_CASES: LazyLock<Vec<&str>> =
        LazyLock::new(|| [&STORES[..], &["memory", "migration-memory", "redis-hash"]].concat());
    Plan {
        all_cases: &["simulated"],
        store_cases: &STORE_CASES,
        chaos: &["sqlite", "redis", "etcd-cluster", "zookeeper-ensemble", "postgres", "mariadb"],
    }
}

/// The other configurations of the quick tier: the engine, and the quorum algorithm.
const ALSO_QUICK: [&str; 2] = ["simulated", "redlock"];

/// The configurations that a run of the whole CI tier leaves out, to stay within its time. Each differs
/// from another one only in how it connects, or in the pair of stores that it migrates between.
const NOT_IN_REST: [&str; 8] = [
    "redis-tls",
    "etcd-tls",
    "zookeeper-auth",
    "migration-etcd-postgres",
    "migration-kubernetes-etcd",
    "migration-redis-kubernetes",
    "migration-redis-prefix",
    "migration-zookeeper-etcd",
];

const VARIABLE: &str = "LOCKKIT_SUITE";

/// The portion of the suite that one run covers.
pub(crate) enum Portion {
    All,
    Quick,
    /// What `Quick` leaves out, except [`NOT_IN_REST`].
    Rest,
    /// The safety cases, on every configuration.
    Safety,
    /// The configurations that use one store, including migrations.
    Store(String),
}

impl Portion {
    pub(crate) fn from_env() -> Result<Self, String> {
        let value = std::env::var_os(VARIABLE).unwrap_or_default();
        match &*value.to_string_lossy() {
            "" => Ok(Self::All),
            "quick" => Ok(Self::Quick),
            "rest" => Ok(Self::Rest),
            "safety" => Ok(Self::Safety),
            store if STORES.contains(&store) => Ok(Self::Store(store.to_owned())),
            other => {
                let stores = STORES.join(", ");
                Err(format!("{VARIABLE} is `{other}`; expected quick, rest, safety, {stores}"))
            }
        }
    }

    pub(crate) fn has_subject(&self, subject: &dyn Subject) -> bool {
        let name = subject.name();
        match self {
            Self::All | Self::Quick | Self::Safety => true,
            Self::Rest => !NOT_IN_REST.contains(&name),
            Self::Store(store) => {
                name.replace("redlock", "redis").split('-').any(|word| word == store)
            }
        }
    }

    pub(crate) fn has_case(&self, subject: &dyn Subject, case: &Case) -> bool {
        match self {
            Self::All | Self::Store(_) => true,
            Self::Quick => is_quick(subject, case),
            Self::Rest => !is_quick(subject, case),
            Self::Safety => case.is_safety(),
        }
    }
}

fn is_quick(subject: &dyn Subject, case: &Case) -> bool {
    let name = subject.name();
    let is_costly = (case.is_heavy() && !case.is_safety()) || case.name().ends_with("/batched");
    (STORES.contains(&name) || ALSO_QUICK.contains(&name)) && !is_costly
}
