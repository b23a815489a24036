//! The SQL that creates each strategy's table.

use lockkit_core::Result;

use super::dialect::Dialect;
use super::watermark;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;

/// The statements that create `table` and its sequence, if any, in that order.
pub(crate) fn create_statements(
    dialect: Dialect,
    strategy: Strategy,
    table: &TableName,
) -> Vec<String> {
    let parts: &[&str] = match (strategy, dialect) {
        (Strategy::Table, Dialect::Postgres) => &POSTGRES_CLAIMS,
        (Strategy::Table, Dialect::MySql) => &MYSQL_CLAIMS,
        (Strategy::Version, Dialect::Postgres) => &[POSTGRES_VERSIONS],
        (Strategy::Version, Dialect::MySql) => &[MYSQL_VERSIONS],
        (Strategy::ForUpdate | Strategy::Advisory, Dialect::Postgres) => &POSTGRES_ROWS,
        (Strategy::ForUpdate | Strategy::Advisory, Dialect::MySql) => &MYSQL_ROWS,
    };
    parts.iter().map(|part| part.replace("{t}", table.as_str())).collect()
}

/// Returns the SQL that creates the PostgreSQL lock table for `strategy`, for use with
/// `migrate=false`. `name` overrides the default table name. Jobs also need
/// [`postgres_watermark_schema`].
///
/// # Errors
/// [`Error::Configuration`](lockkit_core::Error::Configuration) if `name` is not a valid table
/// name.
pub fn postgres_schema(strategy: Strategy, name: Option<&str>) -> Result<String> {
    text(Dialect::Postgres, strategy, name)
}

/// As [`postgres_schema`](crate::postgres_schema), for MySQL and MariaDB.
///
/// # Errors
/// [`Error::Configuration`](lockkit_core::Error::Configuration) if `name` is not a valid table
/// name.
pub fn mysql_schema(strategy: Strategy, name: Option<&str>) -> Result<String> {
    text(Dialect::MySql, strategy, name)
}

/// Returns the SQL that creates the PostgreSQL table in which jobs record their runs, for use with
/// `migrate=false`. The arguments are those of [`postgres_schema`], and describe the lock table.
///
/// # Errors
/// As [`postgres_schema`].
pub fn postgres_watermark_schema(strategy: Strategy, name: Option<&str>) -> Result<String> {
    watermark_text(Dialect::Postgres, strategy, name)
}

/// As [`postgres_watermark_schema`], for MySQL and MariaDB.
///
/// # Errors
/// As [`mysql_schema`].
pub fn mysql_watermark_schema(strategy: Strategy, name: Option<&str>) -> Result<String> {
    watermark_text(Dialect::MySql, strategy, name)
}

fn watermark_text(dialect: Dialect, strategy: Strategy, name: Option<&str>) -> Result<String> {
    let table = TableName::or_default(name, strategy)?.watermarks();
    Ok(format!("CREATE TABLE IF NOT EXISTS {table} {};\n", watermark::definition(dialect)))
}

fn text(dialect: Dialect, strategy: Strategy, name: Option<&str>) -> Result<String> {
    let parts = create_statements(dialect, strategy, &TableName::or_default(name, strategy)?);
    Ok(parts.into_iter().map(|part| part + ";\n").collect())
}

// FROZEN: do not change the definitions below. `{t}` is the table name.

const POSTGRES_CLAIMS: [&str; 2] = [
    r#"CREATE TABLE IF NOT EXISTS "{t}" (
  name bytea PRIMARY KEY, -- the key, in UTF-8
  mode bigint NOT NULL, -- 0 exclusive, -1 shared, n > 0 permit of n
  claims text COLLATE "C" NOT NULL, -- 'token ends since fence label;' for each claim
  ends bigint NOT NULL, -- latest expiry of any claim, in Unix microseconds
  since bigint NOT NULL, -- time of the last grant
  closed bigint NOT NULL DEFAULT 0, -- a waiting writer blocks new readers until this time
  closer text COLLATE "C" NOT NULL DEFAULT '', -- the token of that writer
  waited bigint NOT NULL DEFAULT 0 -- releases send notifications until this time
)"#,
    r#"CREATE SEQUENCE IF NOT EXISTS "{t}_fence""#,
];

const MYSQL_CLAIMS: [&str; 1] = [r"CREATE TABLE IF NOT EXISTS `{t}` (
  name VARBINARY(512) NOT NULL PRIMARY KEY, -- the key, in UTF-8
  mode BIGINT NOT NULL, -- 0 exclusive, -1 shared, n > 0 permit of n
  claims LONGBLOB NOT NULL, -- 'token ends since fence label;' for each claim
  ends BIGINT NOT NULL, -- latest expiry of any claim, in Unix microseconds
  since BIGINT NOT NULL, -- time of the last grant
  closed BIGINT NOT NULL DEFAULT 0, -- a waiting writer blocks new readers until this time
  closer VARBINARY(32) NOT NULL DEFAULT '', -- the token of that writer
  fence BIGINT NOT NULL -- fencing token of the last grant
) ENGINE = InnoDB, ROW_FORMAT = DYNAMIC"];

const POSTGRES_VERSIONS: &str = r#"CREATE TABLE IF NOT EXISTS "{t}" (
  name bytea PRIMARY KEY, -- the key, in UTF-8
  version bigint NOT NULL, -- the fencing token, which increases with each grant
  token text COLLATE "C" NOT NULL, -- token of the holder, empty after release
  label text COLLATE "C" NOT NULL, -- hex-encoded
  since bigint NOT NULL, -- time of the grant, in Unix microseconds
  ends bigint NOT NULL -- expiry
)"#;

const MYSQL_VERSIONS: &str = r"CREATE TABLE IF NOT EXISTS `{t}` (
  name VARBINARY(512) NOT NULL PRIMARY KEY, -- the key, in UTF-8
  version BIGINT NOT NULL, -- the fencing token, which increases with each grant
  token VARBINARY(32) NOT NULL, -- token of the holder, empty after release
  label BLOB NOT NULL, -- hex-encoded
  since BIGINT NOT NULL, -- time of the grant, in Unix microseconds
  ends BIGINT NOT NULL -- expiry
) ENGINE = InnoDB, ROW_FORMAT = DYNAMIC";

const POSTGRES_ROWS: [&str; 2] = [
    r#"CREATE TABLE IF NOT EXISTS "{t}" (
  name bytea NOT NULL, -- the key, in UTF-8
  part bigint NOT NULL, -- 0 fencing counter, 1 lock row, 2 and up permit slots
  fence bigint NOT NULL, -- last fencing token (part 0) or permit limit (part 1)
  used timestamptz NOT NULL, -- time of creation or of the last fencing token
  closed timestamptz NOT NULL DEFAULT '-infinity', -- a waiting writer blocks new readers until this time
  PRIMARY KEY (name, part)
)"#,
    r#"CREATE SEQUENCE IF NOT EXISTS "{t}_fence""#,
];

const MYSQL_ROWS: [&str; 1] = [r"CREATE TABLE IF NOT EXISTS `{t}` (
  name VARBINARY(512) NOT NULL, -- the key, in UTF-8
  part BIGINT NOT NULL, -- 0 fencing counter, 1 lock row, 2 and up permit slots
  fence BIGINT NOT NULL, -- last fencing token (part 0) or permit limit (part 1)
  used BIGINT NOT NULL, -- time of creation or of the last fencing token, in Unix seconds
  PRIMARY KEY (name, part),
  KEY (used)
) ENGINE = InnoDB, ROW_FORMAT = DYNAMIC"];

#[cfg(test)]
mod tests {
    use super::*;

    /// FROZEN: changing a definition requires a migration.
    #[test]
    fn golden_schemas() {
        let mut all = String::new();
        for strategy in [Strategy::Table, Strategy::Version] {
            all += &postgres_schema(strategy, None).unwrap();
            all += &mysql_schema(strategy, None).unwrap();
        }
        assert_eq!(all, include_str!("golden/schema.sql"));
    }

    /// FROZEN: changing a definition requires a migration.
    #[test]
    fn golden_session_schemas() {
        let all =
            [postgres_schema, mysql_schema].map(|sql| sql(Strategy::ForUpdate, None).unwrap());
        assert_eq!(all.concat(), include_str!("golden/rows.sql"));
    }
}
