//! Inspection, listing, forced release and watermarks across both stores.

use std::sync::Arc;

use lockkit_core::support::DataLoss;
use lockkit_core::{
    AdminOps, Administrator, Core, Cursor, Deadline, DistributedLock, Error, Holder, Key, Member,
    Page, Result, Server, Which,
};

use super::pair::counterpart;
use super::stores::Stores;
use super::tokens::{Side, TokenSource};

pub(super) struct MigrationAdmin {
    pub(super) core: Core,
    pub(super) stores: Arc<Stores>,
}

impl AdminOps for MigrationAdmin {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        self.stores.on_both(deadline, Administrator::ping).await?;
        if self.stores.has_tokens() {
            // Both stores have responded, so they are at worst slow. The record takes several reads,
            // which may have to share one connection and would not fit into `op_timeout`.
            let source = self.stores.read_source(self.core.background_deadline()).await?;
            self.stores.check_offsets(source).await?;
        }
        Ok(())
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        self.stores.inspect(key, deadline).await
    }

    async fn holders(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<Option<Holder>>> {
        let ([old, new], source) = tokio::try_join!(
            self.stores.on_both(deadline, |admin| admin.holders(keys)),
            self.stores.optional_source(deadline)
        )?;
        Ok(old.into_iter().zip(new).map(|both| self.stores.merge(both.into(), source)).collect())
    }

    async fn held(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<bool>> {
        let [old, new] = self.stores.on_both(deadline, |admin| admin.held(keys)).await?;
        Ok(old.into_iter().zip(new).map(|(old, new)| old || new).collect())
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, _: Deadline) -> Result<Page> {
        self.stores.list(prefix, from).await
    }

    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        Ok(self.stores.on_both(deadline, Administrator::servers).await?.concat())
    }

    async fn members(&self, deadline: Deadline) -> Result<Vec<Member>> {
        Ok(self.stores.on_both(deadline, Administrator::members).await?.concat())
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        self.stores.force_release(key, which, deadline).await
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        let [old, new] = self.stores.on_both(deadline, |admin| admin.watermark(name)).await?;
        Ok(old.max(new))
    }

    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        let [old, new] = self.stores.on_both(deadline, |admin| admin.watermarks(names)).await?;
        Ok(old.into_iter().zip(new).map(|(old, new)| old.max(new)).collect())
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.stores.on_both(deadline, |admin| admin.raise_watermark(name, value)).await.map(drop)
    }

    async fn raise_watermarks(&self, raises: &[(Key, u64)], deadline: Deadline) -> Result<()> {
        self.stores.on_both(deadline, |admin| admin.raise_watermarks(raises)).await.map(drop)
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        Ok(self
            .stores
            .on_both(deadline, |admin| admin.remove_watermark(name))
            .await?
            .contains(&true))
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        _: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let mut names =
            self.stores.on_both(deadline, |admin| admin.list_watermarks(prefix)).await?.concat();
        names.sort_unstable();
        names.dedup();
        Ok(Page::new(names, None))
    }

    /// Either store can have had the only copy, from a client that uses just that one.
    async fn possible_data_loss(&self, name: &Key, deadline: Deadline) -> Result<Option<DataLoss>> {
        let losses = self.stores.on_both(deadline, |admin| admin.possible_data_loss(name)).await?;
        Ok(losses.into_iter().flatten().min_by_key(|loss| loss.age))
    }
}

impl Stores {
    async fn optional_source(&self, deadline: Deadline) -> Result<Option<TokenSource>> {
        if self.has_tokens() { self.read_source(deadline).await.map(Some) } else { Ok(None) }
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        let (holders, source) = tokio::try_join!(
            self.on_both(deadline, |admin| admin.inspect(key)),
            self.optional_source(deadline)
        )?;
        Ok(self.merge(holders, source))
    }

    /// Prefers the store that issues the fencing tokens, because every client holds the key there.
    fn merge(&self, holders: [Option<Holder>; 2], source: Option<TokenSource>) -> Option<Holder> {
        let side = source.map_or(Side::New, |source| source.store);
        let [mut preferred, other] = [side, side.other()].map(|side| side.of(holders.clone()));
        let fence = source.zip(preferred.as_ref().and_then(|holder| holder.fence));
        let fence = fence.and_then(|(source, fence)| {
            source.offset.apply(fence.checked_sub(self.configured_offset(side).get())?).ok()
        });
        if let (Some(holder), Some(other)) = (&mut preferred, &other) {
            // A migrating guard has the claim token of the old store.
            if side == Side::New && holder.token.map(counterpart) == other.token {
                holder.token = other.token;
            }
            holder.expires_in = holder.expires_in.max(other.expires_in);
            // A waiter is in the queue of only one of the stores.
            holder.waiting =
                [holder.waiting, other.waiting].into_iter().flatten().reduce(usize::saturating_add);
        }
        preferred.or(other).map(|mut holder| {
            holder.fence = fence;
            if !self.capabilities.fair {
                holder.waiting = None;
            }
            holder
        })
    }

    /// Lists the old store and then the new one, so most keys appear twice. A cursor is `o` or `n`
    /// followed by the cursor of that store, or `-` for the first page of the new store.
    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let (side, from) = match from.map(Cursor::as_bytes) {
            None => (Side::Old, None),
            Some([b'o', rest @ ..]) => (Side::Old, Some(Cursor::new(rest))),
            Some([b'n', rest @ ..]) => (Side::New, Some(Cursor::new(rest))),
            Some([b'-']) => (Side::New, None),
            Some(_) => return Err(Error::configuration("the cursor is not from a migration")),
        };
        let page = side.context(self.client(side).list(prefix, from.as_ref()).await)?;
        let next = match page.next {
            Some(next) => Some([side.of([b"o", b"n"]), next.as_bytes()].concat()),
            None => (side == Side::Old).then(|| b"-".to_vec()),
        };
        Ok(Page::new(page.keys, next.map(Cursor::new)))
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        if let Which::Fence(fence) = which {
            return self.force_release_by_fence(key, fence, deadline).await;
        }
        // In the other order, the next waiter could take both stores between the two requests.
        let new = self.force_release_in(Side::New, key, which).await?;
        Ok(self.force_release_in(Side::Old, key, which).await? || new)
    }

    /// Only one store knows a holder by its fencing token. The other one needs its claim token, which
    /// inspection reports for the oldest holder. Any other holder leaves that store by itself, when
    /// it detects the loss.
    async fn force_release_by_fence(
        &self,
        key: &Key,
        fence: u64,
        deadline: Deadline,
    ) -> Result<bool> {
        let Some(source) = self.optional_source(deadline).await? else {
            return Err(Error::unsupported(self.capabilities.name, "fencing tokens"));
        };
        let (side, fence) = match fence.checked_sub(source.offset.get()) {
            Some(stored) => {
                (source.store, stored.saturating_add(self.configured_offset(source.store).get()))
            }
            // It was issued before the cut-over.
            None => (Side::Old, fence),
        };
        let oldest = side.context(self.client(side).inspect(key).await)?;
        let token =
            oldest.filter(|holder| holder.fence == Some(fence)).and_then(|holder| holder.token);
        let found = self.force_release_in(side, key, Which::Fence(fence)).await?;
        if let Some(token) = token {
            self.force_release_in(side.other(), key, Which::Token(token)).await?;
        }
        Ok(found)
    }

    async fn force_release_in(&self, side: Side, key: &Key, which: Which) -> Result<bool> {
        let client = self.client(side);
        let found = side.context(client.force_release(key, which).await)?;
        match which {
            // The token may be from either store.
            Which::Token(token) if !found => {
                side.context(client.force_release(key, Which::Token(counterpart(token))).await)
            }
            _ => Ok(found),
        }
    }
}
