//! The operator's side of a migration: the check, the cut-over and the rollback.

use std::time::Duration;

use lockkit_core::support::{copy_job_records, record_fence_offset};
use lockkit_core::{
    Administrator, Deadline, DistributedLock, Error, Guard, LockExt, Request, Result,
};

use super::lock::Migration;
use super::stores::same_locks;
use super::tokens::{Side, TokenSource};

/// The key that is locked to sample the fencing tokens and to exclude other operators. It is a
/// number, because PostgreSQL's advisory locks accept no other raw names.
const PROBE_KEY: &str = "7813573191592274292";

/// How long to wait for the key in the new store, which is free unless a release is under way.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

impl Migration {
    /// Checks that this client can hold a key in both stores and write the cut-over record, and
    /// returns the current source of fencing tokens. The result is `None` unless both stores issue
    /// them.
    ///
    /// # Errors
    /// [`Error::Configuration`] if both clients use the same locks, only one store has the record,
    /// the old store has that of another migration, or the new client has a `fence_offset` that has not been
    /// recorded. Otherwise any error of an acquire or of
    /// [`raise_watermark`](lockkit_core::Administrator::raise_watermark).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn check(&self) -> Result<Option<TokenSource>> {
        self.switch_to(None).await
    }

    /// Makes all migrating clients issue the new store's fencing tokens, plus an offset that exceeds
    /// every earlier token. Returns that source, or `None` unless both stores issue tokens. Calling
    /// it again changes nothing.
    ///
    /// It also copies the records of [jobs](LockExt::once_per) to the new store, even without tokens.
    ///
    /// Call it only when no client uses the old store alone: such a client would issue lower tokens.
    /// The offset is the new client's `fence_offset`, if it has one that is high enough.
    ///
    /// # Errors
    /// Same as [`check`](Self::check), except for a missing record, which it writes. After
    /// [`Error::Unavailable`], the cut-over may have taken effect, so call it again.
    ///
    /// # Cancel safety
    /// If cancelled, the cut-over may still take effect.
    pub async fn cut_over(&self) -> Result<Option<TokenSource>> {
        self.switch_to(Some(Side::New)).await
    }

    /// Undoes [`cut_over`](Self::cut_over): all migrating clients issue the old store's fencing
    /// tokens again, with a higher offset, and job records are copied to the old store. Call it only
    /// when no client uses the new store alone.
    ///
    /// # Errors
    /// [`Error::Configuration`] if both stores issue tokens and no cut-over is recorded, or any
    /// error of [`cut_over`](Self::cut_over).
    ///
    /// # Cancel safety
    /// If cancelled, the rollback may still take effect.
    pub async fn roll_back(&self) -> Result<Option<TokenSource>> {
        self.switch_to(Some(Side::Old)).await
    }

    /// Whether the new store issues the fencing tokens. Unlike a check, it writes nothing.
    #[cfg(all(feature = "cli", unix))]
    pub(crate) async fn is_cut_over(&self) -> Result<bool> {
        Ok(self.stores.read_source(self.core().background_deadline()).await?.store == Side::New)
    }

    async fn switch_to(&self, target: Option<Side>) -> Result<Option<TokenSource>> {
        self.stores.on_both(self.request_deadline(), Administrator::ping).await?;
        for side in [Side::Old, Side::New] {
            self.store(side).core().await_short_grace_period().await;
        }
        if self.stores.has_tokens() {
            self.stores.refuse_shared_record(self.request_deadline()).await?;
        }
        if target == Some(Side::Old) && self.stores.has_tokens() {
            self.require_cut_over().await?;
        }
        if let Some(target) = target {
            // Migrating clients write both stores, so only earlier records can be missing.
            let [from, to] = [target.other(), target].map(|side| &**self.store(side));
            copy_job_records(from, to)
                .await
                .map_err(|e| e.context("cannot copy the job records"))?;
        }
        let guards = self.lock_probe_key().await?;
        let result = match target {
            _ if !self.stores.has_tokens() => Ok(None),
            Some(target) => self.update_record(target, &guards).await.map(Some),
            None => self.stores.check_record(self.request_deadline()).await.map(Some),
        };
        release(guards).await;
        result
    }

    /// A rollback that reported success without a cut-over record would send the operator back to
    /// tokens that may be too low.
    async fn require_cut_over(&self) -> Result<()> {
        let stores = &self.stores;
        // Waits for a cut-over that is under way.
        let guards = self.lock_probe_key().await?;
        let source = stores.read_source(self.request_deadline()).await;
        release(guards).await;
        if !stores.is_recorded(source?) {
            return Err(Error::configuration(format!(
                "there is no cut-over record `{}` to roll back; if the cut-over has taken place, \
                 check `migration_id` and both URLs, and otherwise just roll out the old URL",
                stores.record.name.redacted()
            )));
        }
        Ok(())
    }

    async fn update_record(&self, target: Side, guards: &[Guard; 2]) -> Result<TokenSource> {
        let stores = &self.stores;
        let stored = Side::BOTH.map(|side| {
            let issued = side.of(guards.each_ref()).fence().unwrap_or_default();
            issued.saturating_sub(stores.configured_offset(side).get())
        });
        let source = stores.switch_to(target, stored, self.request_deadline()).await?;
        target.context(record_fence_offset(&**self.store(target), source.offset).await)?;
        Ok(source)
    }

    /// Each request of a step has at least `op_timeout`, however long the earlier ones took.
    fn request_deadline(&self) -> Deadline {
        self.core().deadline(self.core().op_timeout())
    }

    /// Acquires the key through each store's own client, which reports that store's fencing token.
    async fn lock_probe_key(&self) -> Result<[Guard; 2]> {
        let request = Request::new(PROBE_KEY).label("lockkit migrate");
        let old = Side::Old.context(self.store(Side::Old).acquire(request.clone()).await)?;
        match self.store(Side::New).acquire(request.timeout(PROBE_TIMEOUT)).await {
            Ok(new) => Ok([old, new]),
            Err(error) => {
                let _ = old.release().await;
                Err(match error {
                    error if error.is_busy() => same_locks(),
                    error => error.context(Side::New.label()),
                })
            }
        }
    }
}

/// Ignores errors: no result depends on the release, which is retried in the background.
async fn release(guards: [Guard; 2]) {
    for guard in guards.iter().rev() {
        let _ = guard.release().await;
    }
}
