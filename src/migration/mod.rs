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
//!
//! # Configuration
//! The client takes its timing from the new URL. If the old one has a larger `stop_margin`, it uses that
//! and warns, because the margin would end with the migration. `require` is checked against both stores,
//! and metrics have the label `backend="migration"`.
//!
//! | Parameter | In | Meaning |
//! | --- | --- | --- |
//! | `migration_id=NAME` | The new URL | Names the cut-over, so that it applies only to the clients with the same name |
//! | `use_credentials_provider` | Either | Whether the application's credentials provider applies to this store. The default is `true` unless the URL has a password or `password_file` |
//!
//! A client warns if the old URL takes its store from the environment, as `k8s:` does, and there is no
//! `migration_id`. The same URL could then mean a different store to each application.
//!
//! The two URLs must name different locks, or a client would block itself. `lockkit migrate` checks that. A
//! new Redlock may include the old Redis server, which does not count towards its majority until the
//! migration has ended.
//!
//! If either store issues no fencing tokens, the client issues none, and the cut-over only copies job
//! records.
//!
//! # Lost records
//! A client whose new URL has a `fence_offset` refuses to acquire while the cut-over record is missing, so
//! it issues no low tokens. Any other client issues low ones, with a warning, if the new store has lost its
//! copy and the URL has other host names than that of the cut-over.
//!
//! # Requests
//! An acquire takes a round trip to the old store, and then one to the new store. If both issue
//! fencing tokens, it takes a third to read the cut-over record.
//!
//! If the new store is down, a client gives up its attempt after about one `op_timeout`, frees the
//! key in the old store, and takes no more keys there until the new store works again.
//!
//! A guard has one deadline, and is lost if either store loses its claim. If either store is overloaded,
//! the client can grant up to a third fewer locks than the stores could serve, because it gives up the
//! attempts that take too long.
//!
//! # Inspection and forced release
//! A claim has a different claim token in each store. A migrating client reports the old store's,
//! and a forced release accepts either. `list` returns the keys of one store and then those of the
//! other.
//!
//! Fencing tokens select a holder less reliably, for two reasons. Inspection reports a wrong one
//! for a holder that acquired its lock before the last cut-over or rollback. Also, if a key has
//! several shared holders or permits, a forced release by fencing token removes only the oldest
//! from both stores. Any other holder stays in one store until it detects the loss or its claim
//! expires.
//!
//! # Tickets, owners and `all`
//! - **A ticket can be resumed only in the configuration that detached it.** In any other, `resume`
//!   fails, and the lock expires after its TTL. A cut-over does not change the configuration, but
//!   the fencing token rises if it falls between `detach` and `resume`.
//! - **Re-entry can block.** If an owner holds a key through a client of the new store alone, and
//!   acquires it again through a migrating client, it may wait until its timeout.
//! - **`all` can change its order when the migration ends.** If `lockkit::all` locks the same key
//!   in several stores, it orders them by the names of their clients. That name defaults to the
//!   backend's, and a migrating client has the old store's. Instances that use different orders can
//!   wait for each other until they time out. To keep the name fixed, use a named lock or
//!   `Core::set_name`.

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
