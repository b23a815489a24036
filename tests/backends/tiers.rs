//! Divides the suite between the tiers of `scripts/test.sh`.

use conformance_tests::{Case, Plan, Subject};

/// What the CI tier runs, in addition to the safety cases on every configuration.
pub(crate) const PLAN: Plan<'_> = Plan {
    all_cases: &["simulated"],
    store_cases: &[
        "memory",
        "sqlite",
        "migration-memory",
        "redis",
        "etcd",
        "zookeeper",
        "kubernetes",
        "postgres",
        "mariadb",
    ],
    chaos: &["sqlite", "redis", "etcd-cluster", "zookeeper-ensemble", "postgres", "mariadb"],
};

/// The default configuration of each store.
const STORES: [&str; 7] =
    ["redis", "etcd", "zookeeper", "kubernetes", "postgres", "mariadb", "sqlite"];

/// The other configurations of the quick tier: the engine, and every other locking algorithm.
const ALSO_QUICK: [&str; 9] = [
    "simulated",
    "redlock",
    "postgres-version",
    "postgres-for-update",
    "postgres-advisory",
    "mariadb-version",
    "mariadb-for-update",
    "mariadb-advisory",
    "sqlite-version",
];

const VARIABLE: &str = "LOCKKIT_SUITE";

/// The portion of the suite that one run covers.
pub(crate) enum Portion {
    All,
    Quick,
    /// Exactly what `Quick` leaves out.
    Rest,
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
            store if STORES.contains(&store) => Ok(Self::Store(store.to_owned())),
            other => {
                Err(format!("{VARIABLE} is `{other}`; expected quick, rest, {}", STORES.join(", ")))
            }
        }
    }

    pub(crate) fn has_subject(&self, subject: &dyn Subject) -> bool {
        let Self::Store(store) = self else { return true };
        subject.name().replace("redlock", "redis").split('-').any(|word| word == store)
    }

    pub(crate) fn has_case(&self, subject: &dyn Subject, case: &Case) -> bool {
        match self {
            Self::All | Self::Store(_) => true,
            Self::Quick => is_quick(subject, case),
            Self::Rest => !is_quick(subject, case),
        }
    }
}

fn is_quick(subject: &dyn Subject, case: &Case) -> bool {
    let name = subject.name();
    (STORES.contains(&name) || ALSO_QUICK.contains(&name)) && (case.is_safety() || !case.is_heavy())
}
