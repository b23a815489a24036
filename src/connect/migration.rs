//! Creates a migrating client from a URL.

use std::sync::Arc;

use lockkit_core::url::{ConnectUrl, Params};
use lockkit_core::{DistributedLock, Error, Result};

use super::open_store;
use crate::migration::{Migration, Side, url};

/// The parameters that select a namespace on a server.
const NAMESPACE: [&str; 4] = ["prefix", "schema", "table", "strategy"];

impl Migration {
    /// Creates a client for the URL `migrate:OLD|NEW`, which connects on first use.
    ///
    /// The parameter `migration_id` of the new URL is the `id` of [`Migration::new`]. A credentials
    /// provider applies to each store whose URL has no password, unless that URL says otherwise with
    /// `use_credentials_provider=true` or `false`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if `url` is not a migration, or any error of [`open`](crate::open)
    /// for one of its URLs.
    pub fn open(url: &str) -> Result<Self> {
        let [old, new] = url::split(url)?.ok_or_else(|| {
            Error::configuration("the URL is not a migration; write `migrate:OLD_URL|NEW_URL`")
        })?;
        let mut id = None;
        let take_id = |params: &mut Params| params.text(url::ID_PARAMETER).map(|text| id = text);
        let clients = [
            Side::Old.context(open_part(old, |_| Ok(())))?,
            Side::New.context(open_part(new, take_id))?,
        ];
        Self::with_origin(clients, id.as_deref(), Some(location_hash(ConnectUrl::parse(old)?)))
    }
}

fn open_part(
    text: &str,
    take: impl FnOnce(&mut Params) -> Result<()>,
) -> Result<Arc<dyn DistributedLock>> {
    let mut uses_provider = None;
    let lock = open_store(text, |params| {
        uses_provider = params.flag(url::PROVIDER_PARAMETER)?;
        take(params)
    })?;
    // The provider's secret is probably meant for the other store.
    if !uses_provider.unwrap_or(!has_password(ConnectUrl::parse(text)?)) {
        lock.core().keep_own_credentials();
    }
    Ok(lock)
}

fn has_password(url: ConnectUrl) -> bool {
    let in_user_info = url.rest().rsplit_once('@').is_some_and(|(user, _)| user.contains(':'));
    let is_password = |name: &str| matches!(name, "password" | "password_file" | "pass");
    in_user_info || !url.into_params().take_for_driver(is_password).is_empty()
}

/// The FNV-1a hash of the servers, path and namespace in `url`, without its credentials and settings.
/// **It is stored, so it must not change.**
fn location_hash(url: ConnectUrl) -> u64 {
    let servers =
        url.rest().rsplit('@').next().unwrap_or_default().trim_start_matches('/').to_owned();
    let mut params = url.into_params();
    let namespace =
        NAMESPACE.map(|name| params.text_or_empty(name).map(|value| format!("{name}={value}")));
    let text = namespace.into_iter().flatten().fold(servers, |text, pair| format!("{text}&{pair}"));
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_ignores_credentials_and_settings() {
        let hash = |url| location_hash(ConnectUrl::parse(url).unwrap());
        // The published FNV-1a value of "a".
        assert_eq!(hash("redis://a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(hash("rediss://u:pw@a?ttl=5s&fence_offset=7"), hash("redis://a"));
        for other in ["redis://b", "redis://a/1", "redis://a?prefix="] {
            assert_ne!(hash(other), hash("redis://a"), "{other}");
        }
    }
}
