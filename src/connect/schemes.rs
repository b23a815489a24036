//! Maps URL schemes to backends.

use std::sync::Arc;

use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error, Memory, Result};

type Constructor = fn(&ConnectUrl) -> Result<Arc<dyn DistributedLock>>;

const SCHEMES: &[(&str, Constructor)] = &[
    ("memory", memory),
    ("sqlite", sqlite),
    ("redis", redis),
    ("rediss", redis),
    ("redis+sentinel", redis),
    ("redis+cluster", redis),
    ("redis+unix", redis),
    ("valkey", redis),
    ("valkeys", redis),
    ("valkey+sentinel", redis),
    ("valkey+cluster", redis),
    ("valkey+unix", redis),
    ("unix", redis),
    ("redlock", redis),
    ("etcd", etcd),
    ("etcds", etcd),
    ("zk", zk),
    ("zks", zk),
    ("zookeeper", zk),
    ("postgres", postgres),
    ("postgresql", postgres),
    ("mysql", mysql),
    ("mariadb", mysql),
];

/// All schemes, including those of disabled features.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    SCHEMES.iter().map(|(name, _)| *name)
}

/// Creates a client of the backend that the scheme of `url` selects.
pub(super) fn open(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    match SCHEMES.iter().find(|(name, _)| *name == url.scheme()) {
        Some((_, constructor)) => constructor(url),
        None => Err(unknown(url)),
    }
}

fn unknown(url: &ConnectUrl) -> Error {
    // Without `//`, the text before the colon may be a user name or part of a secret.
    let is_scheme = url.rest().starts_with("//");
    let name = if is_scheme { format!(" `{}:`", url.scheme()) } else { String::new() };
    let known: Vec<_> = names().map(|name| format!("`{name}:`")).collect();
    Error::configuration(format!("unknown scheme{name}; supported schemes: {}", known.join(", ")))
}

fn memory(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Ok(Arc::new(Memory::from_url(url)?))
}

#[cfg(feature = "sqlite")]
fn sqlite(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Ok(Arc::new(lockkit_sql::SqliteLock::from_url(url)?))
}

#[cfg(not(feature = "sqlite"))]
fn sqlite(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Err(not_compiled_in(url, "sqlite"))
}

#[cfg(feature = "redis")]
fn redis(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Ok(Arc::new(lockkit_redis::RedisLock::from_url(url)?))
}

#[cfg(not(feature = "redis"))]
fn redis(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Err(not_compiled_in(url, "redis"))
}

#[cfg(feature = "etcd")]
fn etcd(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Ok(Arc::new(lockkit_etcd::EtcdLock::from_url(url)?))
}

#[cfg(not(feature = "etcd"))]
fn etcd(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Err(not_compiled_in(url, "etcd"))
}

#[cfg(feature = "zk")]
fn zk(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Ok(Arc::new(lockkit_zk::ZkLock::from_url(url)?))
}

#[cfg(not(feature = "zk"))]
fn zk(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Err(not_compiled_in(url, "zk"))
}

#[cfg(feature = "postgres")]
fn postgres(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Ok(Arc::new(lockkit_sql::SqlLock::from_url(url)?))
}

#[cfg(not(feature = "postgres"))]
fn postgres(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Err(not_compiled_in(url, "postgres"))
}

#[cfg(feature = "mysql")]
fn mysql(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Ok(Arc::new(lockkit_sql::SqlLock::from_url(url)?))
}

#[cfg(not(feature = "mysql"))]
fn mysql(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    Err(not_compiled_in(url, "mysql"))
}

#[cfg(not(all(
    feature = "sqlite",
    feature = "redis",
    feature = "etcd",
    feature = "zk",
    feature = "postgres",
    feature = "mysql"
)))]
fn not_compiled_in(url: &ConnectUrl, feature: &str) -> Error {
    Error::configuration(format!(
        "`{}:` is not compiled in; enable feature `{feature}` of the crate `lockkit`",
        url.scheme()
    ))
}
