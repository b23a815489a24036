//! Lists the locks that are held.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use etcd_client::{GetOptions, KeyValue, SortOrder, SortTarget};
use lockkit_core::listing::prefix_end;
use lockkit_core::{Cursor, Deadline, Error, Key, Names, Page, Result};
use tokio::task::JoinSet;

use crate::client::Endpoints;
use crate::format::{Keys, claim};
use crate::shared::Shared;

/// How many keys one page scans, including those of waiters.
const PAGE_SIZE: i64 = 1000;

/// How many locks are looked up concurrently.
const CONCURRENT_LOOKUPS: usize = 32;

impl Shared {
    /// `deadline` limits the scan. Each lookup that follows it has `op_timeout`.
    pub(super) async fn read_held_keys(
        &self,
        name_prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let prefix = self.prefix.as_bytes();
        let names = self.names();
        let range = [prefix, names.stored_prefix(name_prefix).as_bytes()].concat();
        let from = from.map_or(range.clone(), |from| [prefix, from.as_bytes()].concat());
        // etcd rejects an empty key; `\0` is the lowest valid one.
        let start = if from.is_empty() { vec![0] } else { from };
        let options =
            GetOptions::new().with_range(prefix_end(&range)).with_keys_only().with_limit(PAGE_SIZE);
        let response = self.endpoints.get(&start, Some(&options), deadline).await?.value;
        let page = self.with_leases(response.kvs()).await?;

        let held = page.iter().filter_map(|kv| lock_name(prefix, names, kv));
        let mut keys: Vec<_> = held.filter(|name| name.starts_with(name_prefix)).collect();
        // The claims of a raw name are not adjacent if another name is nested in it.
        let mut seen = HashSet::new();
        keys.retain(|name| seen.insert(name.clone()));
        let next = if response.more() {
            response.kvs().last().map(|kv| cursor_after(prefix, names, kv))
        } else {
            None
        };
        let candidates = keys.into_iter().filter_map(|name| Key::new(name).ok()).collect();
        Ok(Page::new(self.retain_held(candidates, &page).await?, next))
    }

    /// Keeps the names whose oldest key is a holder. Reads that key unless `page` proves it.
    async fn retain_held(&self, mut names: Vec<Key>, page: &[KeyValue]) -> Result<Vec<Key>> {
        names.retain(|name| self.keys(name).is_ok());
        let with_keys = names.iter().filter_map(|name| Some((name.clone(), self.keys(name).ok()?)));
        let unproven: Vec<_> = with_keys.filter(|(_, keys)| !proves_held(page, keys)).collect();
        let mut not_held = HashSet::new();
        for part in unproven.chunks(CONCURRENT_LOOKUPS) {
            let mut lookups = JoinSet::new();
            for (name, keys) in part.iter().cloned() {
                let deadline = self.core.deadline(self.core.op_timeout());
                let is_held = oldest_is_contender(Arc::clone(&self.endpoints), keys, deadline);
                lookups.spawn(async move { (name, is_held.await) });
            }
            while let Some(joined) = lookups.join_next().await {
                let (name, is_held) =
                    joined.map_err(|_| Error::unavailable("the listing was interrupted"))?;
                if !is_held? {
                    not_held.insert(name);
                }
            }
        }
        names.retain(|name| !not_held.contains(name));
        Ok(names)
    }

    /// Reads the keys of `page` again if it has no leases, which etcd 3.7 omits from keys-only
    /// reads unless they are sorted by value. Reading the values instead could exceed the message
    /// size limit, because the range may contain unrelated keys.
    async fn with_leases<'a>(&self, page: &'a [KeyValue]) -> Result<Cow<'a, [KeyValue]>> {
        let Some((first, last)) = page.first().zip(page.last()) else { return Ok(page.into()) };
        if page.iter().any(|kv| kv.lease() != 0) {
            return Ok(page.into());
        }

        let options = GetOptions::new()
            .with_range([last.key(), &[0]].concat())
            .with_keys_only()
            .with_sort(SortTarget::Value, SortOrder::Ascend);
        let deadline = self.core.deadline(self.core.op_timeout());
        let mut response = self.endpoints.get(first.key(), Some(&options), deadline).await?.value;
        let mut page = response.take_kvs();
        page.sort_unstable_by(|a, b| a.key().cmp(b.key()));
        Ok(Cow::Owned(page))
    }
}

async fn oldest_is_contender(
    endpoints: Arc<Endpoints>,
    keys: Keys,
    deadline: Deadline,
) -> Result<bool> {
    let response = endpoints.get(keys.base(), Some(&keys.oldest_first(1)), deadline).await?.value;
    Ok(response.kvs().first().is_some_and(|oldest| claim::is_contender(&keys, oldest)))
}

/// Whether the sorted `page` contains all keys of the lock, and the oldest is a claim of lockkit.
fn proves_held(page: &[KeyValue], keys: &Keys) -> bool {
    let all = keys.all();
    let [start, end] = [all.start, all.end].map(|at| page.partition_point(|kv| kv.key() < &at[..]));
    let oldest = page[start..end].iter().min_by_key(|kv| kv.create_revision());
    let is_complete = start > 0 && end < page.len();
    is_complete && oldest.is_some_and(|kv| keys.owns(kv.key()) && claim::has_lockkit_suffix(kv))
}

/// The name of the lock that `kv` belongs to, or `None` if it is not named like a claim.
fn lock_name(prefix: &[u8], names: Names, kv: &KeyValue) -> Option<String> {
    let rest = kv.key().strip_prefix(prefix)?;
    let slash = rest.iter().rposition(|byte| *byte == b'/')?;
    // With an empty prefix, the range also contains unrelated keys.
    let claim = claim::has_lockkit_suffix(kv) || claim::has_lease_suffix(kv);
    claim.then(|| names.decode(std::str::from_utf8(&rest[..slash]).ok()?)).flatten()
}

/// A cursor that skips this key and, unless names can nest, all other claims of the same lock.
fn cursor_after(prefix: &[u8], names: Names, kv: &KeyValue) -> Cursor {
    let rest = kv.key().strip_prefix(prefix).unwrap_or_default();
    Cursor::new(match rest.iter().position(|byte| *byte == b'/') {
        // `0` is the byte after `/`.
        Some(slash) if names != Names::Raw => [&rest[..slash], b"0"].concat(),
        _ => [rest, &[0]].concat(),
    })
}
