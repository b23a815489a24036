//! The two clients of a migration, and the source of its fencing tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{
    Administrator, Capabilities, Deadline, DistributedLock, Error, FenceOffset, Fencing, LockExt,
    Result,
};
use tokio::time::Instant;

use super::capabilities;
use super::record::{Origin, Reading, Record};
use super::tokens::{Side, TokenSource};

/// How many response times one step of an attempt may take, including a new connection.
const ROUND_TRIPS_PER_STEP: u32 = 6;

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
    pub(super) record: Record,
    /// Whether a claim has left the old store because the new one failed, and no write has succeeded
    /// there since.
    new_is_failing: AtomicBool,
    /// How long each store last took to respond.
    latencies: [Mutex<Duration>; 2],
}

impl Stores {
    pub(super) fn new(
        clients: [Arc<dyn DistributedLock>; 2],
        id: Option<&str>,
        origins: Option<[Origin; 2]>,
    ) -> Result<Self> {
        let [old, new] = clients.each_ref().map(|client| client.core().capabilities());
        Ok(Self {
            capabilities: capabilities::common(old, new),
            clients,
            record: Record::new(id, origins)?,
            new_is_failing: AtomicBool::new(false),
            latencies: Default::default(),
        })
    }

    fn administer(&self, deadline: Deadline) -> [Administrator<'_>; 2] {
        let stores = self.clients.each_ref().map(LockExt::administer);
        // A caller that has asked for no more time gets each store's default, which waits for a slow one.
        if deadline.timeout() <= deadline.op_timeout() {
            return stores;
        }
        stores.map(|store| store.until(deadline))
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
        deadline: Deadline,
        request: impl Fn(Administrator<'a>) -> F,
    ) -> Result<[T; 2]> {
        let [old, new] = self.administer(deadline).map(request);
        let (old, new) = tokio::join!(old, new);
        Ok([Side::Old.context(old)?, Side::New.context(new)?])
    }

    /// Whether both stores issue fencing tokens. Otherwise there is no cut-over record.
    pub(super) fn has_tokens(&self) -> bool {
        self.capabilities.fencing != Fencing::None
    }

    /// Returns the source of fencing tokens as of this client's last request.
    pub(super) fn known_source(&self) -> Result<TokenSource> {
        self.source(self.record.known())
    }

    /// Checks that the new store responds, with the cheapest request that it supports.
    pub(super) async fn probe(&self, deadline: Deadline) -> Result<()> {
        match self.has_tokens() {
            true => self.read_record(deadline).await.map(drop),
            false => Side::New.context(Side::New.of(self.administer(deadline)).ping().await),
        }
    }

    /// The error of a claim whose key in the old store is what makes the new one busy. A Redlock may
    /// share only a minority of its servers, and then works again once the others do.
    pub(super) fn blocked_by_own_claim(&self) -> Error {
        if self.client(Side::New).core().capabilities().name != "redlock" {
            return same_locks();
        }
        Error::unavailable(
            "the new store has no available majority apart from the servers that it shares with \
             the old one",
        )
    }

    pub(super) fn record_latency(&self, side: Side, latency: Duration) {
        *side.of(self.latencies.each_ref()).lock() = latency;
    }

    /// The deadline of a step during which a claim blocks the old store. It does not wait for a new
    /// store that may be down, but allows for the response times that the stores have shown.
    pub(super) fn while_blocking(&self, deadline: Deadline) -> Deadline {
        let [old, new] = self.latencies.each_ref().map(|latency| *latency.lock());
        deadline.at_most(deadline.op_timeout() + old.max(new) * ROUND_TRIPS_PER_STEP)
    }

    pub(super) fn report_failure_of_new(&self) {
        self.new_is_failing.store(true, Ordering::Release);
    }

    /// After a reported failure, checks that the new store works again. A store that responds to
    /// reads may still block writes, so this writes if it can.
    pub(super) async fn confirm_recovery(&self, deadline: Deadline) -> Result<()> {
        if !self.new_is_failing.load(Ordering::Acquire) {
            return Ok(());
        }
        let new = Side::New.of(self.administer(deadline));
        let started = Instant::now();
        let result = match self.has_tokens() {
            true => new.raise_watermark(&self.record.name, 0).await,
            false => new.ping().await,
        };
        // Any other error is a response, and the attempt reports it if it matters.
        if result.as_ref().is_err_and(Error::is_retryable) {
            return Side::New.context(result);
        }
        self.record_latency(Side::New, started.elapsed());
        self.new_is_failing.store(false, Ordering::Release);
        Ok(())
    }

    /// Reads the source of fencing tokens, without writing to the stores.
    pub(super) async fn read_source(&self, deadline: Deadline) -> Result<TokenSource> {
        self.source(self.read_record(deadline).await?.record)
    }

    /// Returns the source of the fencing token for a claim that is held in both stores.
    ///
    /// A store whose copy of the record is missing or outdated is updated first. The next holder of
    /// the key therefore finds the record, even if one of the stores loses it.
    pub(super) async fn confirm_source(&self, deadline: Deadline) -> Result<TokenSource> {
        let Reading { record, is_complete, .. } = self.read_record(deadline).await?;
        let source = self.source(record)?;
        if !is_complete && self.is_recorded(source) {
            self.write_record(record, deadline).await?;
        }
        self.check_configured_offset(source)?;
        Ok(source)
    }

    /// Checks the `fence_offset` of both URLs. That of the old one matters until the cut-over.
    pub(super) async fn check_offsets(&self, source: TokenSource) -> Result<()> {
        if !self.is_recorded(source) {
            self.client(Side::Old).core().check_fence_offset().await;
        }
        self.check_configured_offset(source)
    }

    /// An offset in the new URL shows that a cut-over has taken place. Without its record, this
    /// client would issue lower tokens than the clients that already use that URL alone.
    fn check_configured_offset(&self, source: TokenSource) -> Result<()> {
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

    /// Fails if the old store's copy of the record belongs to a migration to another store. Clients of 0.1.5
    /// follow that copy whichever pair has written it, so two pairs cannot share it.
    pub(super) async fn refuse_shared_record(&self, deadline: Deadline) -> Result<()> {
        let stored = Side::Old.of(self.administer(deadline)).watermark(&self.record.name).await;
        self.refuse_if_foreign(Side::Old.context(stored)?, deadline).await
    }

    async fn refuse_if_foreign(&self, record: u64, deadline: Deadline) -> Result<()> {
        if !self.is_recorded(self.source(record)?)
            || !self.record.is_foreign(self.administer(deadline), record).await?
        {
            return Ok(());
        }

        let mut message = format!(
            "the cut-over record `{}` of the old store belongs to a migration to another store; add \
             `migration_id=NAME` to the new URL of this one, on every instance",
            self.record.name.redacted()
        );
        // A new name has no record, so the tokens would fall.
        let own = self.read_source(deadline).await?;
        if self.is_recorded(own) {
            message = format!(
                "{message}; this one already adds an offset to its tokens, so also add \
                 `fence_offset={}`, and run `--cut-over` with that URL before you roll it out",
                own.offset
            );
        }
        Err(Error::configuration(message))
    }

    /// Checks that the record can be written and that the stores agree on it, without changing it.
    pub(super) async fn check_record(&self, deadline: Deadline) -> Result<TokenSource> {
        self.write_record(0, deadline).await?;
        let Reading { record, in_both, .. } = self.read_record(deadline).await?;
        let source = self.source(record)?;
        if !in_both && self.is_recorded(source) {
            return Err(Error::configuration(format!(
                "only one of the stores has the cut-over record `{}`; if this application has not \
                 been cut over, the record is another one's, so add `migration_id=NAME` to the new \
                 URL; otherwise repeat the last `--cut-over` or `--roll-back`",
                self.record.name.redacted()
            )));
        }
        self.check_offsets(source).await?;
        Ok(source)
    }

    /// Records that `target` issues the fencing tokens, unless it already does. `fences` are the
    /// stores' own latest tokens.
    pub(super) async fn switch_to(
        &self,
        target: Side,
        fences: [u64; 2],
        deadline: Deadline,
    ) -> Result<TokenSource> {
        let current = self.read_source(deadline).await?;
        let configured = target.of([FenceOffset::ZERO, self.configured_offset(Side::New)]);
        if target != current.store || configured > current.offset {
            let latest = current.offset.apply(current.store.of(fences))?;
            let record = TokenSource::above(latest, target, configured)?.record();
            // Another migration may have been interrupted while it wrote the same value.
            self.refuse_if_foreign(record, deadline).await?;
            self.write_record(record, deadline).await?;
        }
        self.confirm_source(deadline).await
    }

    async fn write_record(&self, record: u64, deadline: Deadline) -> Result<()> {
        self.record.write(self.administer(deadline), record).await
    }

    async fn read_record(&self, deadline: Deadline) -> Result<Reading> {
        self.record.read(self.administer(deadline), self.client(Side::New).core()).await
    }

    /// Whether `source` results from a cut-over or rollback of this migration.
    pub(super) fn is_recorded(&self, source: TokenSource) -> bool {
        source.offset != self.configured_offset(Side::Old)
    }

    fn source(&self, record: u64) -> Result<TokenSource> {
        TokenSource::from_record(record, self.configured_offset(Side::Old))
    }
}
