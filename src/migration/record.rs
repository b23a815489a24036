//! The copies of the cut-over record in the two stores.
//!
//! **The names are frozen.** The old store's copy is `migration` or `migration:ID`. Several old
//! stores may migrate into one new store, whose watermarks therefore have a suffix:
//!
//! - `#LOCATION` is this migration's own copy.
//! - `@ADDRESS` is the only copy of a record that 0.1.1 has stored. Old stores that differ only in
//!   their scheme or in a parameter such as `db` share it. This release never writes it.
//! - `=ADDRESS` is the highest value that was written to an own copy. Only a higher value in the
//!   shared copy can be a record of this migration, so a second migration does not adopt it again.
//!
//! A client raises `#LOCATION` and then `=ADDRESS`. 0.1.5 finds the record in the former, and
//! raises `@ADDRESS` after both. A client warns if it adopts the shared copy. It reads the record
//! while it holds the key in both stores, and restores a missing copy before it issues a token.
//!
//! Several migrations may also leave one old store, whose copy they share. Two more watermarks, which are
//! written before a record, show which pair of stores it belongs to:
//!
//! - `>RECORD` in the old store is the `DESTINATION` of the migration that has written that value.
//! - `<DESTINATION` in the new store is 1. Clients whose new URL is spelled differently find it there.
//!
//! A client ignores a record of another pair, and `lockkit migrate` refuses to go on beside one. A record
//! without `>RECORD` was written by an earlier release, and counts for every pair. `RECORD` and
//! `DESTINATION` are in 16 lower-case hexadecimal digits. The latter is the `LOCATION` of the new URL,
//! shifted right by one bit, with its lowest bit set.
//!
//! `ADDRESS` and `LOCATION` are 64-bit FNV-1a hashes of parts of the old store's URL, in 16
//! lower-case hexadecimal digits. `ADDRESS` covers the servers, the path, and the parameters `prefix`,
//! `schema`, `table` and `strategy`. `LOCATION` also covers the backend, and the parameters that
//! select a server, such as `db`, `host` and `port`. For `rediss://u:pw@a?ttl=5s&db=1&prefix=p`,
//! they are the hashes of `a&prefix=p` and `redis:a&prefix=p&db=1`. A client that `Migration::new`
//! builds has no URL, and uses the name without a suffix in both stores.
//!
//! **The value is frozen too.** It is twice the offset, plus one if the new store issues the
//! tokens, so 201 selects the new store and the offset 100. Records are never deleted. One whose
//! offset does not exceed the `fence_offset` in the old store's URL belongs to an earlier
//! migration, and is ignored.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lockkit_core::{Administrator, Core, Key, Result};

use super::tokens::Side;

const ADOPTED: &str = "only the new store has the latest cut-over record, which an earlier version of lockkit \
    wrote, so this client continues after that cut-over; if it was another application's, whose old \
    URL differs only in its scheme or parameters, add `migration_id=NAME` to the new URL";

const IGNORED: &str = "the old store has the cut-over record of a migration to another URL, which this \
    client ignores; add `migration_id=NAME` to the new URL, and if that cut-over was this application's, \
    also its `fence_offset`";

/// The hashes that identify a store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) address: u64,
    pub(crate) location: u64,
}

/// The latest record, and where it is.
pub(super) struct Reading {
    pub(super) record: u64,
    /// Whether each store has it.
    pub(super) in_both: bool,
    /// Whether the old store and the own copy have it.
    pub(super) is_complete: bool,
}

#[derive(Debug)]
pub(super) struct Record {
    /// The name in the old store.
    pub(super) name: Key,
    /// The name in the new store.
    own: Key,
    legacy: Option<Legacy>,
    /// `DESTINATION`, if the client has URLs.
    destination: Option<u64>,
    /// The highest record that this client has seen, in case both stores lose theirs.
    known: AtomicU64,
    has_ignored: AtomicBool,
}

/// The names with which a record of 0.1.1 is adopted.
#[derive(Debug)]
struct Legacy {
    shared: Key,
    attributed: Key,
}

type Clients<'a> = [Administrator<'a>; 2];

impl Record {
    pub(super) fn new(id: Option<&str>, origins: Option<[Origin; 2]>) -> Result<Self> {
        let base = id.map_or_else(|| "migration".to_owned(), |id| format!("migration:{id}"));
        let key =
            |suffix| Key::new(format!("{base}{suffix}")).map_err(|e| e.context("`migration_id`"));
        let name = key(String::new())?;
        let known = AtomicU64::new(0);
        let has_ignored = AtomicBool::new(false);
        let Some([Origin { address, location }, new]) = origins else {
            return Ok(Self {
                own: name.clone(),
                name,
                legacy: None,
                destination: None,
                known,
                has_ignored,
            });
        };

        let legacy = Legacy {
            shared: key(format!("@{address:016x}"))?,
            attributed: key(format!("={address:016x}"))?,
        };
        let own = key(format!("#{location:016x}"))?;
        // A watermark has 63 bits, and zero stands for a missing one.
        let destination = Some(new.location >> 1 | 1);
        Ok(Self { name, own, legacy: Some(legacy), destination, known, has_ignored })
    }

    /// The name in the old store that has the destination of `record`.
    fn destination_name(&self, record: u64) -> String {
        format!("{}>{record:016x}", self.name.as_str())
    }

    /// The name in the new store that shows that it is `destination`.
    fn alias_name(&self, destination: u64) -> String {
        format!("{}<{destination:016x}", self.name.as_str())
    }

    /// Whether a migration to another store has written `record` to the old one.
    pub(super) async fn is_foreign(
        &self,
        [old_store, new_store]: Clients<'_>,
        record: u64,
    ) -> Result<bool> {
        let Some(own) = self.destination else { return Ok(false) };
        let stored =
            Side::Old.context(old_store.watermark(&self.destination_name(record)).await)?;
        if stored == 0 || stored == own {
            return Ok(false);
        }
        Ok(Side::New.context(new_store.watermark(&self.alias_name(stored)).await)? == 0)
    }

    /// Marks `record` as this pair's, unless an earlier release has written it. Also restores the new store's
    /// half of that mark.
    async fn attribute(&self, [old_store, new_store]: Clients<'_>, record: u64) -> Result<()> {
        let Some(own) = self.destination else { return Ok(()) };
        let name = self.destination_name(record);
        let stored = old_store.clone().watermarks(&[self.name.as_str(), &name]).await;
        let destination = match Side::Old.context(stored)?[..] {
            [latest, 0] if latest < record => own,
            [_, destination] if destination != 0 => destination,
            _ => return Ok(()),
        };
        Side::New.context(new_store.raise_watermark(&self.alias_name(destination), 1).await)?;
        Side::Old.context(old_store.raise_watermark(&name, destination).await)
    }

    /// Whether `other` has the same copy in the same old store, but another new store.
    #[cfg(all(feature = "cli", unix))]
    pub(super) fn collides_with(&self, other: &Self) -> bool {
        self.own == other.own && self.destination != other.destination
    }

    pub(super) fn known(&self) -> u64 {
        self.known.load(Ordering::Acquire)
    }

    pub(super) async fn read(
        &self,
        [old_store, new_store]: Clients<'_>,
        new_core: &Core,
    ) -> Result<Reading> {
        let in_new = async {
            let own = new_store.clone().watermark(&self.own);
            let Some(legacy) = &self.legacy else { return Ok((own.await?, 0)) };
            tokio::try_join!(own, new_store.clone().watermark(&legacy.shared))
        };
        let (old, new) = tokio::join!(old_store.clone().watermark(&self.name), in_new);
        let old = Side::Old.context(old)?;
        let (own, shared) = Side::New.context(new)?;

        let is_foreign = old > own.max(self.known())
            && self.is_foreign([old_store, new_store.clone()], old).await?;
        if is_foreign && !self.has_ignored.swap(true, Ordering::Relaxed) {
            new_core.warn(IGNORED);
        }
        let mut stored = if is_foreign { own } else { old.max(own) };
        // This read must follow that of the shared copy, which 0.1.5 writes last.
        if let Some(legacy) = &self.legacy
            && shared > stored.max(self.known())
            && shared > Side::New.context(new_store.clone().watermark(&legacy.attributed).await)?
        {
            stored = shared;
            new_core.warn(ADOPTED);
        }

        let record = self.known.fetch_max(stored, Ordering::AcqRel).max(stored);
        Ok(Reading {
            record,
            in_both: old.min(own.max(shared)) >= record,
            is_complete: old.min(own) >= record,
        })
    }

    /// Raises the copy in each store.
    pub(super) async fn write(
        &self,
        [old_store, new_store]: Clients<'_>,
        record: u64,
    ) -> Result<()> {
        self.attribute([old_store.clone(), new_store.clone()], record).await?;
        let in_new = async {
            new_store.clone().raise_watermark(&self.own, record).await?;
            let Some(legacy) = &self.legacy else { return Ok(()) };
            new_store.clone().raise_watermark(&legacy.attributed, record).await
        };
        let (old, new) = tokio::join!(old_store.raise_watermark(&self.name, record), in_new);
        Side::Old.context(old).and(Side::New.context(new))
    }
}
