//! Inspects many keys with one request for each.

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;

use super::AdminOps;
use crate::backend::Deadline;
use crate::types::{Error, Holder, Key, Result};

/// Implements [`AdminOps::holders`] with [`AdminOps::inspect`], for `concurrency` keys at a time. Each
/// group has the whole timeout of `deadline`.
///
/// # Errors
/// The first error of `inspect`, other than [`Error::Configuration`].
///
/// # Cancel safety
/// Cancel-safe.
pub async fn inspect_each(
    admin: &impl AdminOps,
    keys: &[Key],
    concurrency: usize,
    deadline: Deadline,
) -> Result<Vec<Option<Holder>>> {
    let mut holders = Vec::with_capacity(keys.len());
    for group in keys.chunks(concurrency.max(1)) {
        let deadline = deadline.restarted();
        // Boxed, so that all backends share the code of `try_join_all`.
        let requests: Vec<_> =
            group.iter().map(|key| inspect(admin, key, deadline).boxed()).collect();
        holders.extend(try_join_all(requests).await?);
    }
    Ok(holders)
}

async fn inspect(admin: &impl AdminOps, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
    match admin.inspect(key, deadline).await {
        // Data that is not a claim blocks the key.
        Err(Error::Configuration(_)) => Ok(None),
        holder => holder,
    }
}
