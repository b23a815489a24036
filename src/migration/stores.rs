//! The two clients of a migration, and the cut-over record that their stores keep.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lockkit_core::{Capabilities, DistributedLock, Error, FenceOffset, Fencing, Key, Result};

use super::capabilities;
use super::tokens::{Side, TokenSource};

pub(super) fn same_locks() -> Error {
    Error::configuration(
        "a key that is locked in the old store is busy in the new one, so both URLs appear to name the \
         same locks; a migration needs another server, prefix, table or strategy",
    )
}

#[derive(Debug)]
pub(super) struct Stores {
    clients: [Arc<dyn DistributedLock>; 2],
    pub(super) capabilities: Capabilities,
    /// The name of the watermark that holds the cut-over record, in each store.
    record_names: [Key; 2],
    /// The highest record that this client has seen. It is a third copy, in case both stores lose
    /// theirs.
    known_record: AtomicU64,
}

impl Stores {
    /// Several old stores may be migrating into one new store, so its copy of the record is named
    /// after the `origin`. Clients that disagree on it still share the old store's copy.
    pub(super) fn new(
        clients: [Arc<dyn DistributedLock>; 2],
        id: Option<&str>,
        origin: Option<u64>,
    ) -> Result<Self> {
        let name = id.map_or_else(|| "migration".to_owned(), |id| format!("migration:{id}"));
        let copy = origin.map_or_else(|| name.clone(), |origin| format!("{name}@{origin:016x}"));
        let [name, copy] =
            [name, copy].map(|name| Key::new(name).map_err(|e| e.about("`migration_id`")));
        let [old, new] = clients.each_ref().map(|client| client.core().capabilities());
        Ok(Self {
            capabilities: capabilities::common(old, new),
            clients,
            record_names: [name?, copy?],
            known_record: AtomicU64::new(0),
        })
    }

    pub(super) fn client(&self, side: Side) -> &Arc<dyn DistributedLock> {
        side.of(self.clients.each_ref())
    }

    /// The `fence_offset` in the URL of one store.
    pub(super) fn configured_offset(&self, side: Side) -> FenceOffset {
        self.client(side).core().settings().fence_offset
    }

    /// Sends a request to both stores concurrently.
    pub(super) async fn on_both<'a, T, F: Future<Output = Result<T>>>(
        &'a self,
        request: impl Fn(&'a dyn DistributedLock) -> F,
    ) -> Result<[T; 2]> {
        self.on_each(|side| request(&**self.client(side))).await
    }

    async fn on_each<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn(Side) -> F,
    ) -> Result<[T; 2]> {
        let [old, new] = Side::BOTH.map(request);
        let (old, new) = tokio::join!(old, new);
        Ok([Side::Old.context(old)?, Side::New.context(new)?])
    }

    /// Whether both stores issue fencing tokens. Otherwise there is no cut-over record.
    pub(super) fn has_tokens(&self) -> bool {
        self.capabilities.fencing != Fencing::None
    }

    /// Returns the source of fencing tokens as of this client's last request.
    pub(super) fn known_source(&self) -> Result<TokenSource> {
        self.source(self.known_record.load(Ordering::Acquire))
    }

    /// Checks that the new store responds, with the cheapest request that it supports.
    pub(super) async fn probe(&self) -> Result<()> {
        match self.has_tokens() {
            true => self.read_record().await.map(drop),
            false => Side::New.context(self.client(Side::New).ping().await),
        }
    }

    /// Reads the source of fencing tokens, without writing to the stores.
    pub(super) async fn read_source(&self) -> Result<TokenSource> {
        self.source(self.read_record().await?.0)
    }

    /// Returns the source of the fencing token for a claim that is held in both stores.
    ///
    /// A store whose copy of the record is missing or outdated is updated first. The next holder of
    /// the key therefore finds the record, even if one of the stores loses it.
    pub(super) async fn confirm_source(&self) -> Result<TokenSource> {
        let (record, in_both) = self.read_record().await?;
        let source = self.source(record)?;
        if !in_both && self.is_recorded(source) {
            self.write_record(record).await?;
        }
        self.check_configured_offset(source)?;
        Ok(source)
    }

    /// An offset in the new URL shows that a cut-over has taken place. Without its record, this
    /// client would issue lower tokens than the clients that already use that URL alone.
    pub(super) fn check_configured_offset(&self, source: TokenSource) -> Result<()> {
        let configured = self.configured_offset(Side::New);
        if configured <= source.offset {
            return Ok(());
        }
        Err(Error::configuration(format!(
            "the new URL has `fence_offset={configured}`, but neither store has recorded that \
             cut-over; if it has taken place, record it again with `lockkit migrate --cut-over`, \
             and otherwise remove the parameter"
        )))
    }

    /// Checks that the record can be written and that the stores agree on it, without changing it.
    pub(super) async fn check_record(&self) -> Result<TokenSource> {
        self.write_record(0).await?;
        let (record, in_both) = self.read_record().await?;
        let source = self.source(record)?;
        if !in_both && self.is_recorded(source) {
            return Err(Error::configuration(format!(
                "only one of the stores has the cut-over record `{}`; if this application has not \
                 been cut over, the record is another one's, so add `migration_id=NAME` to the new \
                 URL; otherwise repeat the last `--cut-over` or `--roll-back`",
                self.record_name(Side::Old)
            )));
        }
        self.check_configured_offset(source)?;
        Ok(source)
    }

    /// Records that `target` issues the fencing tokens, unless it already does. `fences` are the
    /// stores' own latest tokens.
    pub(super) async fn switch_to(&self, target: Side, fences: [u64; 2]) -> Result<TokenSource> {
        let current = self.read_source().await?;
        let configured = target.of([FenceOffset::ZERO, self.configured_offset(Side::New)]);
        if target != current.store || configured > current.offset {
            let latest = current.offset.apply(current.store.of(fences))?;
            self.write_record(TokenSource::above(latest, target, configured)?.record()).await?;
        }
        self.confirm_source().await
    }

    /// Raises the record in both stores.
    async fn write_record(&self, record: u64) -> Result<()> {
        self.on_each(|side| self.client(side).raise_watermark(self.record_name(side), record))
            .await
            .map(drop)
    }

    /// Returns the latest record, and whether both stores have it.
    async fn read_record(&self) -> Result<(u64, bool)> {
        let [old, new] =
            self.on_each(|side| self.client(side).watermark(self.record_name(side))).await?;
        let stored = old.max(new);
        let latest = self.known_record.fetch_max(stored, Ordering::AcqRel).max(stored);
        Ok((latest, old.min(new) == latest))
    }

    /// Whether `source` results from a cut-over or rollback of this migration.
    pub(super) fn is_recorded(&self, source: TokenSource) -> bool {
        source.offset != self.configured_offset(Side::Old)
    }

    pub(super) fn record_name(&self, side: Side) -> &Key {
        side.of(self.record_names.each_ref())
    }

    fn source(&self, record: u64) -> Result<TokenSource> {
        TokenSource::from_record(record, self.configured_offset(Side::Old))
    }
}
