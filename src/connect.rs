//! Selects and opens a backend by URL scheme.

use std::sync::Arc;

use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error, Memory, Require, Result};

/// Listed in the error for an unknown scheme.
const SCHEMES: &str = "`memory:`, `sqlite:`, `redis:`, `rediss:`, `redis+sentinel:`, \
                       `redis+cluster:`, `redlock:`, `etcd:`, `etcds:`, `zk:`, `zks:`, \
                       `postgres:` and `mysql:`";

/// Creates a client for `url` and pings the backend.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkit::LockExt;
///
/// let lock = lockkit::connect("memory:").await?;
/// let guard = lock.acquire("order:lock:1001").await?;
/// guard.release().await
/// # }).unwrap();
/// ```
///
/// # Errors
/// - [`Error::Configuration`] if the URL is invalid, its scheme is unknown or needs a disabled
///   Cargo feature, or its target is not a lock store.
/// - [`Error::Unavailable`] if the backend cannot be reached. The ping is not retried; an
///   application that may start before its lock service should retry or use [`open`].
/// - [`Error::Permission`] if the backend denies access.
///
/// Error messages never contain the URL's password.
///
/// # Cancel safety
/// Cancel-safe.
pub async fn connect(url: &str) -> Result<Arc<dyn DistributedLock>> {
    connect_with(url, Require::nothing()).await
}

/// Like [`connect`], but rejects a backend that lacks a required capability before sending it a
/// request. [`Require::failover_safe`] is also checked against the server, on every new connection.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkit::Require;
///
/// let error = lockkit::connect_with("memory:", Require::cp().fair()).await.unwrap_err();
/// assert!(error.to_string().contains("fair"));
/// # });
/// ```
///
/// # Errors
/// [`Error::Unsupported`], listing every unmet requirement, or any error of [`connect`].
///
/// # Cancel safety
/// Cancel-safe.
pub async fn connect_with(url: &str, require: Require) -> Result<Arc<dyn DistributedLock>> {
    let lock = open(url)?;
    require.enforce(lock.core())?;
    lock.ping().await?;
    Ok(lock)
}

/// Creates a client for `url` that connects on first use.
///
/// Use this if the application may start before its lock service, or to subscribe to
/// [events](lockkit_core::Core::events) before the first connection.
///
/// # Errors
/// [`Error::Configuration`] if the URL is invalid, or its scheme is unknown or needs a disabled
/// Cargo feature.
pub fn open(url: &str) -> Result<Arc<dyn DistributedLock>> {
    let lock = open_backend(&ConnectUrl::parse(url)?)?;
    lock.core().check_settings()?;
    if has_stray_characters(url.trim()) {
        lock.core().warn(
            "the URL contains an invisible character, or white space before `?` or `&`, so it may \
             name different locks than the same URL without it; remove or percent-encode it",
        );
    }
    Ok(lock)
}

/// Whether `url` contains invisible characters or stray white space that trimming does not remove,
/// for example because parameters were appended to a URL that ended with a newline.
fn has_stray_characters(url: &str) -> bool {
    url.contains(|c: char| c.is_control() || matches!(c, '\u{200b}' | '\u{feff}'))
        || url.split(['?', '&']).any(|part| part.ends_with(char::is_whitespace))
}

fn open_backend(url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
    match url.scheme() {
        "memory" => Ok(Arc::new(Memory::from_url(url)?)),
        "sqlite" => sqlite(url),
        "redis" | "rediss" | "redis+sentinel" | "redis+cluster" | "redlock" => redis(url),
        "etcd" | "etcds" => etcd(url),
        "postgres" | "postgresql" => postgres(url),
        "mysql" | "mariadb" => mysql(url),
        "zk" | "zks" => zk(url),
        unknown => Err(Error::configuration(format!(
            "unknown scheme `{unknown}:`; supported schemes are {SCHEMES}"
        ))),
    }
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
