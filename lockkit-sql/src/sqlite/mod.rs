//! Locks in a SQLite file, for the processes of one machine.
//!
//! Each module imports only from the rows below its own.
//!
//! | module | job |
//! | --- | --- |
//! | `lock` | the public client |
//! | `admin` | ping, inspection, key listing, forced release and the benchmark baseline |
//! | `watermark` | watermarks and their table |
//! | `strategy` | acquire, renew and release, for each strategy |
//! | `notify` | wakes waiters when the file changes |
//! | `client` | connections, checks of the file, and the clock |
//! | `format` | frozen schemas and statements |
//! | `config`, `error` | URL and options; classification of driver errors |

mod admin;
mod client;
mod config;
mod error;
mod format;
mod lock;
mod notify;
mod strategy;
mod watermark;

pub use config::SqliteOptions;
pub use format::schema::{sqlite_schema, sqlite_watermark_schema};
pub use lock::SqliteLock;
