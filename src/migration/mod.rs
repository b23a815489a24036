//! Moves locks to another store while the application keeps running.
//!
//! A [`Migration`] is a client that holds each key in two stores. It excludes clients that still use
//! only the old store, and clients that already use only the new one. Applications do not need this
//! module: they select a migration by configuration, such as the URL `migrate:OLD|NEW`, and an
//! operator runs `lockkit migrate`. `docs/guide/migrating.md` is the runbook.
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! use lockkit::{LockExt, migration::Migration};
//!
//! let migration = Migration::open("migrate:memory:old|memory:new")?;
//! let before = migration.with("order:1001", async |guard| guard.fence()).await?;
//!
//! // Once no client uses the old store alone, the new store takes over the fencing tokens.
//! let tokens = migration.cut_over().await?.expect("both stores issue fencing tokens");
//!
//! let lock = lockkit::connect(&format!("memory:new?fence_offset={}", tokens.offset)).await?;
//! let after = lock.with("order:1001", async |guard| guard.fence()).await?;
//! assert!(after > before);
//! # Ok::<(), lockkit::Error>(())
//! # }).unwrap();
//! ```

// Each line imports only from the lines below it:
//
//   control        check, cut-over and rollback
//   lock           the client
//   contender      attempt, renew and release; `admin` is ping, inspection and forced release
//   pair           one claim in both stores
//   stores         the two clients, and the source of their fencing tokens
//   record         the copies of the cut-over record
//   tokens, capabilities, url

mod admin;
mod capabilities;
mod contender;
mod control;
mod lock;
mod pair;
mod record;
#[cfg(test)]
mod simulation;
mod stores;
mod tokens;
pub mod url;

pub use self::lock::Migration;
pub(crate) use self::record::Origin;
pub use self::tokens::{Side, TokenSource};
