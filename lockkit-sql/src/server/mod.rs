//! Locks in PostgreSQL, MySQL and MariaDB.
//!
//! Each module imports only from the rows below its own.
//!
//! | module | job |
//! | --- | --- |
//! | `lock` | the public client |
//! | `gate` | whether an attempt may be sent |
//! | `admin`, `baseline`, `capabilities` | operations outside claims; benchmarks; guarantees |
//! | `diagnostics`, `peers` | information about the current server; about the other hosts |
//! | `grace`, `heartbeat` | waiting after a restart or failover; noticing one while locks are held |
//! | `watermark` | watermarks and their table |
//! | `row_security` | whether PostgreSQL hides rows from a report |
//! | `transactions` | locks and fencing checks in the application's transactions |
//! | `strategy` | acquire, renew and release, for each strategy |
//! | `notify`, `long_poll` | release notifications in PostgreSQL; in MySQL |
//! | `client` | sending and retrying statements |
//! | `pool` | which request gets a connection, and when one is opened or closed |
//! | `locked_rows` | which writes are held back, because their row is locked |
//! | `hosts` | choosing the server, and failover |
//! | `deployment` | checks of the server's configuration |
//! | `driver` | one connection |
//! | `config`, `error` | URL and options; classification of driver errors |
//! | `format` | frozen schemas and statements |

mod admin;
mod baseline;
mod capabilities;
mod client;
mod config;
mod deployment;
mod diagnostics;
mod driver;
mod error;
mod format;
mod gate;
mod grace;
mod heartbeat;
mod hosts;
mod lock;
mod locked_rows;
mod long_poll;
mod notify;
mod peers;
mod pool;
mod row_security;
mod strategy;
pub mod transactions;
mod watermark;

pub(crate) use config::connections::connections;
pub use config::options::SqlOptions;
pub(crate) use format::dialect::Dialect;
pub use format::schema::{
    mysql_schema, mysql_watermark_schema, postgres_schema, postgres_watermark_schema,
};
pub use lock::SqlLock;
