//! The baseline SQL for PostgreSQL and MariaDB.

/// The schema and statements for one database.
pub(crate) struct Database {
    pub(crate) schema: &'static str,
    /// In the order of `STRATEGIES`.
    pub(crate) strategies: [Strategy; 4],
}

/// The statements of one locking strategy.
pub(crate) struct Strategy {
    pub(crate) acquire: &'static [Statement],
    pub(crate) release: Statement,
}

pub(crate) struct Statement {
    pub(crate) text: &'static str,
    pub(crate) params: &'static [Param],
    /// Whether the statement returns a row. Its first column becomes [`Param::Version`].
    pub(crate) returns_row: bool,
    /// Whether the statement runs outside the transaction that holds the lock.
    pub(crate) outside_transaction: bool,
}

/// A bind parameter.
pub(crate) enum Param {
    Key,
    /// The claim token, which identifies the holder.
    Token,
    Version,
}

use Param::{Key, Token, Version};

const fn read(text: &'static str, params: &'static [Param]) -> Statement {
    Statement { text, params, returns_row: true, outside_transaction: false }
}

const fn write(text: &'static str, params: &'static [Param]) -> Statement {
    Statement { text, params, returns_row: false, outside_transaction: false }
}

const fn outside_transaction(statement: Statement) -> Statement {
    Statement { outside_transaction: true, ..statement }
}

const POSTGRES_FENCE: Statement = read(
    "INSERT INTO baseline_fences VALUES ($1, nextval('baseline_fence')) \
     ON CONFLICT (name) DO UPDATE SET fence = EXCLUDED.fence RETURNING fence",
    &[Key],
);

/// The PostgreSQL baseline. The schema fills `baseline_versions` in advance, because lockkit's rows
/// also already exist after the warm-up round.
pub(crate) const POSTGRES: Database = Database {
    schema: "CREATE SEQUENCE baseline_fence; \
             CREATE TABLE baseline_fences (name bytea PRIMARY KEY, fence bigint); \
             CREATE TABLE baseline_claims (name bytea PRIMARY KEY, token bytea, fence bigint, \
             ends timestamptz); \
             CREATE TABLE baseline_versions (name bytea PRIMARY KEY, token bytea, version bigint, \
             ends timestamptz); \
             INSERT INTO baseline_versions SELECT convert_to('measure:own:' || n, 'UTF8'), '', 0, \
             '-infinity' FROM generate_series(0, 63) AS n",
    strategies: [
        Strategy {
            acquire: &[read(
                "INSERT INTO baseline_claims AS f \
                 VALUES ($1, $2, nextval('baseline_fence'), clock_timestamp() + interval '30 s') \
                 ON CONFLICT (name) DO UPDATE SET token = EXCLUDED.token, fence = EXCLUDED.fence, \
                 ends = EXCLUDED.ends WHERE f.ends <= clock_timestamp() RETURNING fence",
                &[Key, Token],
            )],
            release: write(
                "UPDATE baseline_claims SET ends = '-infinity' WHERE name = $1 AND token = $2",
                &[Key, Token],
            ),
        },
        Strategy {
            acquire: &[
                read(
                    "SELECT version FROM baseline_versions \
                     WHERE name = $1 AND ends <= clock_timestamp()",
                    &[Key],
                ),
                write(
                    "UPDATE baseline_versions SET version = version + 1, token = $2, \
                     ends = clock_timestamp() + interval '30 s' \
                     WHERE name = $1 AND version = $3 AND ends <= clock_timestamp()",
                    &[Key, Token, Version],
                ),
            ],
            release: write(
                "UPDATE baseline_versions SET ends = '-infinity' WHERE name = $1 AND token = $2",
                &[Key, Token],
            ),
        },
        Strategy {
            acquire: &[
                write("BEGIN", &[]),
                read(
                    "SELECT version FROM baseline_versions WHERE name = $1 FOR UPDATE SKIP LOCKED",
                    &[Key],
                ),
                outside_transaction(POSTGRES_FENCE),
            ],
            release: write("ROLLBACK", &[]),
        },
        Strategy {
            acquire: &[
                read(
                    "SELECT 1::bigint WHERE pg_try_advisory_lock(hashtextextended($1::text, 0))",
                    &[Key],
                ),
                POSTGRES_FENCE,
            ],
            release: write("SELECT pg_advisory_unlock(hashtextextended($1::text, 0))", &[Key]),
        },
    ],
};

const MARIADB_FENCE: Statement = write(
    "INSERT INTO baseline_fences VALUES (?, LAST_INSERT_ID(1)) \
     ON DUPLICATE KEY UPDATE fence = LAST_INSERT_ID(fence + 1)",
    &[Key],
);

/// The MariaDB equivalent of [`POSTGRES`].
pub(crate) const MARIADB: Database = Database {
    schema: "USE test; \
             CREATE TABLE baseline_fences (name VARBINARY(512) PRIMARY KEY, fence BIGINT); \
             CREATE TABLE baseline_claims (name VARBINARY(512) PRIMARY KEY, token VARBINARY(16), \
             fence BIGINT, ends DATETIME(6)); \
             CREATE TABLE baseline_versions (name VARBINARY(512) PRIMARY KEY, token VARBINARY(16), \
             version BIGINT, ends DATETIME(6)); \
             INSERT INTO baseline_versions \
             SELECT CONCAT('measure:own:', seq), '', 0, '1970-01-01' FROM seq_0_to_63",
    strategies: [
        Strategy {
            acquire: &[write(
                "INSERT INTO baseline_claims \
                 VALUES (?, ?, LAST_INSERT_ID(1), UTC_TIMESTAMP(6) + INTERVAL 30 SECOND) \
                 ON DUPLICATE KEY UPDATE \
                 fence = IF(ends <= UTC_TIMESTAMP(6), LAST_INSERT_ID(fence + 1), fence), \
                 token = IF(ends <= UTC_TIMESTAMP(6), VALUES(token), token), \
                 ends = IF(ends <= UTC_TIMESTAMP(6), VALUES(ends), ends)",
                &[Key, Token],
            )],
            release: write(
                "UPDATE baseline_claims SET ends = '1970-01-01' WHERE name = ? AND token = ?",
                &[Key, Token],
            ),
        },
        Strategy {
            acquire: &[
                read(
                    "SELECT version FROM baseline_versions \
                     WHERE name = ? AND ends <= UTC_TIMESTAMP(6)",
                    &[Key],
                ),
                write(
                    "UPDATE baseline_versions SET version = version + 1, token = ?, \
                     ends = UTC_TIMESTAMP(6) + INTERVAL 30 SECOND \
                     WHERE name = ? AND version = ? AND ends <= UTC_TIMESTAMP(6)",
                    &[Token, Key, Version],
                ),
            ],
            release: write(
                "UPDATE baseline_versions SET ends = '1970-01-01' WHERE name = ? AND token = ?",
                &[Key, Token],
            ),
        },
        Strategy {
            acquire: &[
                write("START TRANSACTION", &[]),
                read(
                    "SELECT version FROM baseline_versions WHERE name = ? FOR UPDATE SKIP LOCKED",
                    &[Key],
                ),
                outside_transaction(MARIADB_FENCE),
            ],
            release: write("ROLLBACK", &[]),
        },
        Strategy {
            acquire: &[read("SELECT 1 FROM DUAL WHERE GET_LOCK(?, 0) = 1", &[Key]), MARIADB_FENCE],
            release: write("DO RELEASE_LOCK(?)", &[Key]),
        },
    ],
};
