//! Creates a migrating client from a URL.

use std::sync::Arc;

use lockkit_core::support::fnv1a;
use lockkit_core::url::{ConnectUrl, Params};
use lockkit_core::{DistributedLock, Error, Result};

use super::{open_store, registry};
use crate::migration::{Migration, Origin, Side, url};

/// The parameters that select a namespace, on every backend.
const NAMESPACE: [&str; 4] = ["prefix", "schema", "table", "strategy"];

const AMBIGUOUS_ORIGIN: &str = "the old URL takes its store from the environment, so this client \
    would follow the cut-over of another application with the same two URLs; name the old store in \
    its URL, or add `migration_id=NAME` to the new one";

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
        let origins = [origin_of(old, &*clients[0])?, origin_of(new, &*clients[1])?];
        let old = ConnectUrl::parse(old)?;
        let location = registry::find(&old)?.location_parameters;
        let is_ambiguous =
            id.is_none() && old.scheme() != "memory" && names_no_store(&old, location);
        let migration = Self::with_origins(clients, id.as_deref(), Some(origins))?;
        if is_ambiguous {
            migration.core().warn(AMBIGUOUS_ORIGIN);
        }
        Ok(migration)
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

/// Whether `url` leaves the choice of the store to the environment, as `k8s:` and `postgres:` do.
fn names_no_store(url: &ConnectUrl, location: &[&str]) -> bool {
    let parameters = url.clone().into_params().take_for_driver(|name| location.contains(&name));
    url.rest().trim_start_matches('/').is_empty() && parameters.is_empty()
}

/// Identifies the store of `client`, which has been opened from `url`.
fn origin_of(url: &str, client: &dyn DistributedLock) -> Result<Origin> {
    let url = ConnectUrl::parse(url)?;
    let location = registry::find(&url)?.location_parameters;
    Ok(origin(url, client.core().capabilities().name, location))
}

/// Identifies the store at `url`, without its credentials and settings. The address covers the
/// servers, path and namespace. **The hashes are stored, so they must not change.**
fn origin(url: ConnectUrl, backend: &str, location: &[&'static str]) -> Origin {
    let mut text =
        url.rest().rsplit('@').next().unwrap_or_default().trim_start_matches('/').to_owned();
    let mut params = url.into_params();
    let mut append = |text: &mut String, names: &[&'static str]| {
        for name in names {
            while let Some(value) = params.text_or_empty(name) {
                text.extend(["&", name, "=", &value]);
            }
        }
    };
    append(&mut text, &NAMESPACE);
    let address = fnv1a(&text);
    append(&mut text, location);
    Origin { address, location: fnv1a(&format!("{backend}:{text}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redis_origin(url: &str) -> Origin {
        origin(ConnectUrl::parse(url).unwrap(), "redis", &["db"])
    }

    #[test]
    fn the_address_ignores_credentials_and_settings() {
        let hash = |url| redis_origin(url).address;
        // The published FNV-1a value of "a".
        assert_eq!(hash("redis://a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(hash("rediss://u:pw@a?ttl=5s&fence_offset=7&db=1"), hash("redis://a"));
        for other in ["redis://b", "redis://a/1", "redis://a?prefix="] {
            assert_ne!(hash(other), hash("redis://a"), "{other}");
        }
    }

    #[test]
    fn the_location_covers_the_backend_and_every_locating_parameter() {
        let hash = |url: &str| redis_origin(url).location;
        assert_eq!(hash("rediss://u:pw@a?ttl=5s&db=1&prefix=p"), fnv1a("redis:a&prefix=p&db=1"));
        for name in NAMESPACE.iter().chain(&["db"]) {
            assert_ne!(hash(&format!("redis://a?{name}=1")), hash(&format!("redis://a?{name}=2")));
        }
    }
}
