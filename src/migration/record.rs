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
//! Both suffixes are 64-bit FNV-1a hashes of parts of the old store's URL, in 16 lower-case
//! hexadecimal digits. `ADDRESS` covers the servers, the path, and the parameters `prefix`,
//! `schema`, `table` and `strategy`. `LOCATION` also covers the backend, and the parameters that
//! select a server, such as `db`, `host` and `port`. For `rediss://u:pw@a?ttl=5s&db=1&prefix=p`,
//! they are the hashes of `a&prefix=p` and `redis:a&prefix=p&db=1`. A client that `Migration::new`
//! builds has no URL, and uses the name without a suffix in both stores.
//!
//! **The value is frozen too.** It is twice the offset, plus one if the new store issues the
//! tokens, so 201 selects the new store and the offset 100. Records are never deleted. One whose
//! offset does not exceed the `fence_offset` in the old store's URL belongs to an earlier
//! migration, and is ignored.

use std::sync::atomic::{AtomicU64, Ordering};

use lockkit_core::{Administrator, Core, Key, Result};

use super::tokens::Side;

const ADOPTED: &str = "only the new store has the latest cut-over record, which an earlier version of lockkit \
    wrote, so this client continues after that cut-over; if it was another application's, whose old \
    URL differs only in its scheme or parameters, add `migration_id=NAME` to the new URL";

/// The hashes that identify the old store.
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
    /// The highest record that this client has seen, in case both stores lose theirs.
    known: AtomicU64,
}

/// The names with which a record of 0.1.1 is adopted.
#[derive(Debug)]
struct Legacy {
    shared: Key,
    attributed: Key,
}

type Clients<'a> = [Administrator<'a>; 2];

impl Record {
    pub(super) fn new(id: Option<&str>, origin: Option<Origin>) -> Result<Self> {
        let base = id.map_or_else(|| "migration".to_owned(), |id| format!("migration:{id}"));
        let key =
            |suffix| Key::new(format!("{base}{suffix}")).map_err(|e| e.context("`migration_id`"));
        let name = key(String::new())?;
        let known = AtomicU64::new(0);
        let Some(Origin { address, location }) = origin else {
            return Ok(Self { own: name.clone(), name, legacy: None, known });
        };

        let legacy = Legacy {
            shared: key(format!("@{address:016x}"))?,
            attributed: key(format!("={address:016x}"))?,
        };
        Ok(Self { name, own: key(format!("#{location:016x}"))?, legacy: Some(legacy), known })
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
        let (old, new) = tokio::join!(old_store.watermark(&self.name), in_new);
        let old = Side::Old.context(old)?;
        let (own, shared) = Side::New.context(new)?;

        let mut stored = old.max(own);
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
        let in_new = async {
            new_store.clone().raise_watermark(&self.own, record).await?;
            let Some(legacy) = &self.legacy else { return Ok(()) };
            new_store.clone().raise_watermark(&legacy.attributed, record).await
        };
        let (old, new) = tokio::join!(old_store.raise_watermark(&self.name, record), in_new);
        Side::Old.context(old).and(Side::New.context(new))
    }
}
