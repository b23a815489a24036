//! The two clients of a migration, and the cut-over record that their stores keep.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lockkit_core::{Capabilities, DistributedLock, Error, FenceOffset, Fencing, Key, Result};

use super::capabilities;
use super::tokens::{Side, TokenSource};

#[derive(Debug)]
pub(super) struct Stores {
    clients: [Arc<dyn DistributedLock>; 2],
    pub(super) capabilities: Capabilities,
    /// The name of the watermark that holds the cut-over record in both stores.
    record_name: Key,
    /// The highest record that this client has seen. It is a third copy, in case both stores lose
    /// theirs.
    known_record: AtomicU64,
}

impl Stores {
    pub(super) fn new(clients: [Arc<dyn DistributedLock>; 2], id: Option<&str>) -> Result<Self> {
        let name = id.map_or_else(|| "migration".to_owned(), |id| format!("migration:{id}"));
        let [old, new] = clients.each_ref().map(|client| client.core().capabilities());
        Ok(Self {
            capabilities: capabilities::common(old, new),
            clients,
            record_name: Key::new(name).map_err(|error| error.about("`migration_id`"))?,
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
        let [old, new] = self.clients.each_ref().map(|client| request(&**client));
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
        let is_earlier_migration = source.offset == self.configured_offset(Side::Old);
        if !in_both && !is_earlier_migration {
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

    /// Records that `target` issues the fencing tokens, unless it already does. `fences` are the
    /// stores' own latest tokens.
    pub(super) async fn switch_to(
        &self,
        target: Option<Side>,
        fences: [u64; 2],
    ) -> Result<TokenSource> {
        let current = self.read_source().await?;
        let record = match target.filter(|target| *target != current.store) {
            Some(target) => {
                let latest = current.offset.apply(current.store.of(fences))?;
                let configured = target.of([FenceOffset::ZERO, self.configured_offset(Side::New)]);
                TokenSource::above(latest, target, configured)?.record()
            }
            // This changes nothing, but needs the permission to write the record.
            None => 0,
        };
        self.write_record(record).await?;
        self.confirm_source().await
    }

    /// Raises the record in both stores.
    async fn write_record(&self, record: u64) -> Result<()> {
        self.on_both(|client| client.raise_watermark(&self.record_name, record)).await.map(drop)
    }

    /// Returns the latest record, and whether both stores have it.
    async fn read_record(&self) -> Result<(u64, bool)> {
        let [old, new] = self.on_both(|client| client.watermark(&self.record_name)).await?;
        let stored = old.max(new);
        let latest = self.known_record.fetch_max(stored, Ordering::AcqRel).max(stored);
        Ok((latest, old.min(new) == latest))
    }

    fn source(&self, record: u64) -> Result<TokenSource> {
        TokenSource::from_record(record, self.configured_offset(Side::Old))
    }
}
