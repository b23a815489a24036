//! The backends that Cargo features enable.

use lockkit_core::{Descriptor, Memory};

/// Each line has the feature that compiles a backend, its descriptor, and the prefixes of its
/// schemes. The first prefix is the feature that an error recommends if the backend is missing.
macro_rules! built_in {
    ($($feature:literal => $descriptor:path, $prefixes:expr;)*) => {
        pub(super) const ENABLED: &[Descriptor] =
            &[Memory::DESCRIPTOR, $(#[cfg(feature = $feature)] $descriptor),*];
        const DISABLED: &[&[&str]] = &[$(#[cfg(not(feature = $feature))] &$prefixes),*];
    };
}

built_in! {
    "sqlite" => lockkit_sql::SQLITE_DESCRIPTOR, ["sqlite"];
    "redis-no-provider" => lockkit_redis::DESCRIPTOR, ["redis", "valkey", "redlock", "unix"];
    "etcd-no-provider" => lockkit_etcd::DESCRIPTOR, ["etcd"];
    "zk" => lockkit_zk::DESCRIPTOR, ["zk", "zookeeper"];
    "k8s-no-provider" => lockkit_k8s::DESCRIPTOR, ["k8s"];
    "postgres-no-provider" => lockkit_sql::POSTGRES_DESCRIPTOR, ["postgres"];
    "mysql-no-provider" => lockkit_sql::MYSQL_DESCRIPTOR, ["mysql", "mariadb"];
}

/// Returns the disabled feature whose backend `scheme` refers to.
pub(super) fn missing_feature(scheme: &str) -> Option<&'static str> {
    let matches = |prefixes: &&&[&str]| prefixes.iter().any(|prefix| scheme.starts_with(prefix));
    DISABLED.iter().find(matches)?.first().copied()
}
