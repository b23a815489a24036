//! Creates a client from a URL.

mod built_in;
mod migration;
pub(crate) mod registry;
mod warnings;

use std::sync::Arc;

use lockkit_core::support::schedule_offset_check;
use lockkit_core::url::{ConnectUrl, Params};
use lockkit_core::{CredentialsProvider, DistributedLock, Error, FenceOffset, Require, Result};

use crate::migration::Migration;
use crate::migration::url::{ID_PARAMETER, PROVIDER_PARAMETER};

/// Creates a client for `url` and pings the backend. `migrate:OLD|NEW` selects a
/// [migration](crate::migration) between two URLs.
///
/// A Redis server grants no lock in its first 2 s, because it may have restarted and lost some. This
/// function waits for that [grace period](Error::grace_period_left).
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
/// - [`Error::Unavailable`] if the backend cannot be reached. This function does not wait for it;
///   an application that may start before its store should retry or use [`open`].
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
/// [`Error::Unsupported`] for an unmet requirement, or any error of [`connect`].
///
/// # Cancel safety
/// Cancel-safe.
pub async fn connect_with(url: &str, require: Require) -> Result<Arc<dyn DistributedLock>> {
    let lock = open(url)?;
    require.enforce(lock.core())?;
    checked(lock).await
}

/// Like [`connect`], but calls `provider` for the credentials of each new connection. Use it for
/// passwords that expire, such as IAM tokens. `memory:` and `sqlite:` never call the provider.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// # async fn fetch_token() -> std::io::Result<String> { Ok("token".to_owned()) }
/// # let url = "memory:";
/// use lockkit::{Credentials, LockExt};
///
/// let provider = || async { Ok(Credentials::from_password(fetch_token().await?)) };
/// let lock = lockkit::connect_with_credentials(url, provider).await?;
/// lock.acquire("order:lock:1001").await?.release().await
/// # }).unwrap();
/// ```
///
/// # Errors
/// [`Error::Unavailable`] if the provider fails or times out, or any error of [`connect`].
///
/// # Cancel safety
/// Cancel-safe.
pub async fn connect_with_credentials(
    url: &str,
    provider: impl CredentialsProvider,
) -> Result<Arc<dyn DistributedLock>> {
    let lock = open(url)?;
    lock.core().set_credentials_provider(provider);
    checked(lock).await
}

/// Sends a new client's first requests, which raise the warnings about its store.
pub(crate) async fn checked(lock: Arc<dyn DistributedLock>) -> Result<Arc<dyn DistributedLock>> {
    lock.ping().await?;
    lock.core().check_fence_offset().await;
    lock.core().await_short_grace_period().await;
    Ok(lock)
}

/// Creates a client for `url` that connects on first use.
///
/// Use this if the application may start before its store, if its user may only read, or to
/// subscribe to [events](lockkit_core::Core::events) before the first connection.
///
/// # URLs
/// A URL that lockkit might misunderstand is an error, because a typing error could select other locks or
/// weaken TLS:
///
/// - An unknown parameter, or a security parameter that lockkit cannot honour, such as
///   `channel_binding=require`. A known parameter of a provider or ORM that cannot affect locks, such as
///   `pgbouncer=true`, is ignored.
/// - Another tool's format (JDBC, SQLAlchemy, libpq keywords, Go DSN, ADO.NET, StackExchange.Redis), or a
///   host list or path without a scheme.
/// - A second `?name=`, except in a password.
///
/// White space and a byte order mark around a URL are ignored, so percent-encode white space that belongs
/// to it. `connect_timeout` can also be a number of seconds. A `ttl` below the backend's minimum is an
/// error.
///
/// A `password_file` can have up to 64 KiB, and its byte order mark and trailing line breaks are ignored.
/// Each TLS file can have up to 4 MiB.
///
/// # Slow and stale connections
/// A slow handshake continues for as long as the server keeps responding, up to one TTL, even after the
/// request that needed it has timed out. With `connect_timeout`, calls that do not wait for a key keep
/// retrying for that time plus `op_timeout`. An acquire that waits is still limited by its own `timeout`.
///
/// A server, proxy or NAT gateway may close or forget an idle connection, or a switchover may leave it
/// attached to a replica. The client then repeats the request on a new connection, unless the request
/// allows only one [attempt](crate::Request::attempts).
///
/// # Errors
/// [`Error::Configuration`] if the URL is invalid, or its scheme is unknown or needs a disabled
/// Cargo feature. Connection strings in other formats, such as JDBC, are not accepted.
pub fn open(url: &str) -> Result<Arc<dyn DistributedLock>> {
    match crate::migration::url::split(url)? {
        Some(_) => Ok(Arc::new(Migration::open(url)?)),
        None => open_store(url, |_| Ok(())),
    }
}

/// Opens one store. `take` removes the parameters that are not meant for its backend.
fn open_store(
    url: &str,
    take: impl FnOnce(&mut Params) -> Result<()>,
) -> Result<Arc<dyn DistributedLock>> {
    let text = url.trim_start_matches('\u{feff}').trim();
    let warnings = warnings::for_url(text);
    let lock = open_checked(url, take).map_err(|error| explain(error, text, &warnings))?;
    for warning in warnings {
        lock.core().warn(warning);
    }
    Ok(lock)
}

fn open_checked(
    url: &str,
    take: impl FnOnce(&mut Params) -> Result<()>,
) -> Result<Arc<dyn DistributedLock>> {
    let mut url = ConnectUrl::parse(url)?;
    take(url.params_mut())?;
    let params = url.params_mut();
    params.refuse(&["migrate_from"], "write the migration as `migrate:OLD_URL|NEW_URL`")?;
    params.refuse(&[ID_PARAMETER], "it belongs in the new URL of a migration")?;
    params.refuse(&[PROVIDER_PARAMETER], "it belongs in a URL of a migration")?;
    let omits_offset = params.clone().text_or_empty("fence_offset").is_none();
    let lock = (registry::find(&url)?.open)(&url)?;
    lock.core().check_settings()?;
    // An explicit zero states that the store's offset does not apply to this client.
    if omits_offset || lock.core().settings().fence_offset != FenceOffset::ZERO {
        schedule_offset_check(&lock);
    }
    Ok(lock)
}

/// Adds the likely cause to an error. There is no client to report the `warnings`, and they often
/// explain it: `ttl=5M` is out of range because it means five months.
fn explain(error: Error, text: &str, warnings: &[String]) -> Error {
    // Any part of another tool's connection string may be a password, and the URL parser's errors
    // and the warnings quote the names of parameters.
    if let Err(error) = registry::check_form(text) {
        return error;
    }

    match error {
        Error::Configuration(failure) if !warnings.is_empty() => {
            Error::configuration(format!("{failure}; {}", warnings.join("; ")))
        }
        error => error,
    }
}
