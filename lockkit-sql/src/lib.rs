//! SQL backends of lockkit.
//!
//! | feature | URL | backend |
//! | --- | --- | --- |
//! | `sqlite` (default) | `sqlite:path` | a local file: [`SqliteLock`] |
//! | `postgres` | `postgres://host/database` | PostgreSQL: [`SqlLock`] |
//! | `mysql` | `mysql://host/database` | MySQL and MariaDB: [`SqlLock`] |
//!
//! A [`Strategy`] selects how locks are stored in the database.
//!
//! ```
//! # #[cfg(feature = "sqlite")]
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! # let dir = tempfile::tempdir().unwrap();
//! # let path = dir.path().join("locks.db");
//! # mod lockkit { pub use {lockkit_core::{LockExt, Settings}, lockkit_sql::SqliteLock}; }
//! use lockkit::{LockExt, Settings, SqliteLock};
//!
//! let lock = SqliteLock::open(path, Settings::default())?;
//! let guard = lock.acquire("order:lock:1001").await?;
//! guard.with(|_guard| async { /* Pass `_guard.fence()` to the protected resource. */ }).await?;
//! # Ok::<_, lockkit_core::Error>(())
//! # }).unwrap();
//! ```
//!
//! # URLs of PostgreSQL and MySQL
//! The password comes from the first of these that has one: a credentials provider, `password_file`, or the
//! URL. PostgreSQL clients then try `PGPASSWORD`, `passfile` (or `PGPASSFILE`) and `~/.pgpass`, which may
//! have up to 4 MiB.
//!
//! ## Other drivers' parameters
//! - `user` and `password` override the part before the `?`, as do PostgreSQL's `host`, `hostaddr`, `port`
//!   and `dbname`. `fallback_application_name` works too. With `socket`, the host is optional.
//! - `options` and `options[name]` cannot change the encoding, the isolation level, `lock_timeout` or
//!   durability. lockkit also turns off `enable_seqscan` and `jit` in its own sessions, so that its
//!   statements keep using the index after a vacuum. Behind a pooler, it needs neither setting.
//! - A pooler may reject or discard `search_path` and `currentSchema`, so prefer `schema`.
//! - `+` is a plus sign in `password`, `socket` and lockkit's own parameters, and a space elsewhere.
//! - Parameters such as `statement_timeout` are ignored. `sslcrl`, `service` and a `target_session_attrs`
//!   that excludes the primary are errors. Their environment variables cause at most a warning, except that
//!   `PGSERVICE` is an error if the URL has no host.
//!
//! ## PostgreSQL's environment variables
//! As in libpq, `PGHOST`, `PGHOSTADDR`, `PGPORT`, `PGUSER`, `PGDATABASE`, `PGOPTIONS`, `PGAPPNAME` and
//! `PGCONNECT_TIMEOUT` supply what the URL omits. Without any host, the client looks for a socket in
//! `/var/run/postgresql`, `/private/tmp` and `/tmp`, and then uses `localhost`.
//!
//! Unlike in libpq, two cases are errors, because clients could select different servers:
//!
//! - `PGPORT` is set to anything but 5432, and a host name before the URL's path has no port.
//! - With `socket` and no `port=`, `PGPORT` names another port while that directory has a server on port
//!   5432.
//!
//! `PGSSLMODE`, `PGREQUIRESSL`, `PGSSLROOTCERT`, `PGSSLCERT`, `PGSSLKEY` and `~/.postgresql/root.crt` also
//! apply, but never lower the mode below `prefer`. The client uses `postgresql.crt` or `postgresql.key`
//! only if the URL names the other one.
//!
//! ## TLS
//! As in libpq, `sslmode` is `disable`, `prefer`, `require`, `verify-ca` or `verify-full`. `require`
//! verifies the certificate chain only if a CA is configured. `prefer` ignores a CA, and warns. The modes
//! also apply to a client that is created from a pool. Over a Unix socket, PostgreSQL clients skip TLS with
//! `host=/run/postgresql`, but not with `socket=/run/postgresql`. sqlx has no revocation lists, channel
//! binding or GSS encryption.
//!
//! If several parameters ask for TLS, the strictest applies. If one asks for encryption or verification and
//! another turns it off, the URL is rejected.
//!
//! | Spelling | Meaning |
//! | --- | --- |
//! | `sslrootcert`, `ssl-root-cert`, `ssl-ca`, `sslca`, `ssl_ca` | `tls_ca`, but with `verify-ca` as the default |
//! | `sslcert`, `ssl-cert`, `ssl_cert` | `tls_cert` |
//! | `sslkey`, `ssl-key`, `ssl_key` | `tls_key` |
//! | `ssl-mode`, `ssl_mode`, `sslMode` | `sslmode` |
//! | `sslmode=allow` | `prefer` |
//! | `requiressl=1`; `useSSL=true` in a `mysql:` URL | `require` |
//! | `ssl=true`, and `useSSL=true` in a `mariadb:` URL | `verify-full`, unless the URL asks for less, as with `sslmode=require` or `ssl_check_hostname=false` |
//! | `sslrootcert=system`, `PGSSLROOTCERT=system`, `sslaccept=strict`, `tls=true`, `ssl={"rejectUnauthorized":true}` | `verify-full` |
//! | MySQL's values, such as `ssl-mode=VERIFY_IDENTITY` | The equivalent mode |
//! | `sslmode=no-verify`, `sslaccept=accept_invalid_certs`, `tls=skip-verify` | `tls_insecure=true`, which ignores any CA in the environment |
//! | `sslcert` with `sslaccept` and no key | The CA, as in Prisma |
//! | `tls-sni-servername` | MySQL: the name to request and verify instead of the host's |
//!
//! sqlx cannot encrypt with an application's own crypto provider. It uses ring if that feature is enabled,
//! or else aws-lc-rs. If neither is enabled, in lockkit or in the application's sqlx, `require` and
//! stricter modes fail, and `prefer` connects in plaintext and warns. If only the application's sqlx
//! enables TLS, lockkit cannot keep the last valid certificates, so new connections fail while the TLS
//! files are being rewritten.

// descriptor  URL schemes, and the output of `lockkit schema`
// server/     PostgreSQL, MySQL and MariaDB
// sqlite/     SQLite
// common/     types and decisions that both use, without I/O
mod common;
#[cfg(any(feature = "server", feature = "sqlite"))]
mod descriptor;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "sqlite")]
mod sqlite;

pub use common::strategy::Strategy;
#[cfg(feature = "sqlite")]
pub use descriptor::SQLITE_DESCRIPTOR;
#[cfg(feature = "server")]
pub use descriptor::{MYSQL_DESCRIPTOR, POSTGRES_DESCRIPTOR};
#[cfg(feature = "server")]
pub use server::{
    SqlLock, SqlOptions, mysql_schema, mysql_watermark_schema, postgres_schema,
    postgres_watermark_schema, transactions,
};
#[cfg(feature = "sqlite")]
pub use sqlite::{SqliteLock, SqliteOptions, sqlite_schema, sqlite_watermark_schema};
