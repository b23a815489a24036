//! Describes the SQL backends to the code that selects one by URL.

use std::sync::Arc;

use lockkit_core::url::Params;
use lockkit_core::{Descriptor, Result, fencing};

use crate::common::strategy::Strategy;
#[cfg(feature = "server")]
use crate::server::{self, Dialect, SqlLock};
#[cfg(feature = "sqlite")]
use crate::sqlite::{SqliteLock, sqlite_schema, sqlite_watermark_schema};

/// Selects [`SqliteLock`] for `sqlite:` URLs.
#[cfg(feature = "sqlite")]
pub const SQLITE_DESCRIPTOR: Descriptor = {
    let mut d = Descriptor::new(&["sqlite"], |url| Ok(Arc::new(SqliteLock::from_url(url)?)));
    d.has_path = true;
    d.variant_parameters = &["strategy"];
    d.schema = Some(|params| {
        schema(params, sqlite_schema, sqlite_watermark_schema, fencing::SQLITE_TABLE)
    });
    d
};

/// Selects [`SqlLock`] for `postgres:` and `postgresql:` URLs.
#[cfg(feature = "server")]
pub const POSTGRES_DESCRIPTOR: Descriptor = {
    let mut d = server_descriptor(&["postgres", "postgresql"]);
    d.schema = Some(|params| {
        let fences = fencing::POSTGRES_TABLE;
        schema(params, server::postgres_schema, server::postgres_watermark_schema, fences)
    });
    d.default_port = |_| Some(Dialect::Postgres.default_port());
    // Raw names of advisory locks are numbers.
    d.restricts_raw_names = true;
    d
};

/// Selects [`SqlLock`] for `mysql:` and `mariadb:` URLs.
#[cfg(feature = "server")]
pub const MYSQL_DESCRIPTOR: Descriptor = {
    let mut d = server_descriptor(&["mysql", "mariadb"]);
    d.schema = Some(|params| {
        let fences = fencing::MYSQL_TABLE;
        schema(params, server::mysql_schema, server::mysql_watermark_schema, fences)
    });
    d.default_port = |_| Some(Dialect::MySql.default_port());
    d
};

#[cfg(feature = "server")]
const fn server_descriptor(schemes: &'static [&'static str]) -> Descriptor {
    #[rustfmt::skip]
    const LOCATION: &[&str] = &[
        "host", "hostaddr", "port", "socket", "unix_socket", "socketPath", "db", "dbname",
        "search_path", "currentSchema", "options[search_path]", "options",
    ];
    let mut d = Descriptor::new(schemes, |url| Ok(Arc::new(SqlLock::from_url(url)?)));
    d.location_parameters = LOCATION;
    d.connections = Some(server::connections);
    d.variant_parameters = &["strategy", "durability", "fences"];
    d
}

type Statements = fn(Strategy, Option<&str>) -> Result<String>;

/// Returns the SQL of every table that lockkit can use, and says what each optional one is for.
fn schema(
    params: &mut Params,
    locks: Statements,
    watermarks: Statements,
    fences: &str,
) -> Result<String> {
    let strategy = Strategy::read(params)?;
    let table = params.text("table")?;
    let locks = locks(strategy, table.as_deref())?;
    let watermarks = watermarks(strategy, table.as_deref())?;
    Ok(format!(
        "{locks}\n-- For scheduled jobs, and for a migration between stores.\n{watermarks}\n\
         -- For fencing checks and locks in your transactions, in the database of the protected data.\n\
         {fences};\n"
    ))
}
