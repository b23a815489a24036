//! Creates a migrating client from a URL.

use lockkit_core::{Error, Result};

use super::open_store;
use crate::migration::{Migration, Side, url};

impl Migration {
    /// Creates a client for the URL `migrate:OLD|NEW`, which connects on first use.
    ///
    /// The parameter `migration_id` of the new URL is the `id` of [`Migration::new`].
    ///
    /// # Errors
    /// [`Error::Configuration`] if `url` is not a migration, or any error of [`open`](crate::open)
    /// for one of its URLs.
    pub fn open(url: &str) -> Result<Self> {
        let [old, new] = url::split(url)?.ok_or_else(|| {
            Error::configuration("the URL is not a migration; write `migrate:OLD_URL|NEW_URL`")
        })?;
        let mut id = None;
        let old = Side::Old.context(open_store(old, |_| Ok(())))?;
        let new = open_store(new, |params| params.text(url::ID_PARAMETER).map(|text| id = text));
        Self::new(old, Side::New.context(new)?, id.as_deref())
    }
}
