//! Keeps reports from taking rows that PostgreSQL's row-level security hides for missing rows.
//!
//! The server filters rows without an error, so this module reads the table's policies:
//!
//! | the policies give the user | result |
//! | --- | --- |
//! | all rows, or they do not apply to it | the report is complete |
//! | rows that meet a condition, as for a tenant | a warning that the report covers only those |
//! | no rows | an error |
//!
//! `SET row_security = off` would not do, because it also fails under a policy that shows every row.

use lockkit_core::support::ErrorClass;
use lockkit_core::{Core, Deadline, Error, Result};

use crate::server::client::Client;
use crate::server::driver::connection::Row;
use crate::server::error::{Code, malformed};
use crate::server::format::dialect::Dialect;

/// A kind of statement that policies filter. Those for `SELECT` also apply to the others.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Command {
    Select,
    Update,
    Delete,
}

impl Command {
    /// Its value in `pg_policy.polcmd`.
    fn code(self) -> char {
        match self {
            Self::Select => 'r',
            Self::Update => 'w',
            Self::Delete => 'd',
        }
    }
}

/// The rows of a table that the user's statements reach.
#[derive(Debug)]
pub(crate) enum Visibility {
    All,
    Partial { table: String },
}

impl Visibility {
    /// Decodes the row of [`SecuredTable::query`].
    ///
    /// # Errors
    /// [`Error::Permission`] if all rows are hidden.
    pub(crate) fn decode(row: &Row, command: Command) -> Result<Self> {
        let flag = |index| row.int(index).map(|value| value != 0).map_err(malformed);
        let name = |index| -> Result<String> {
            Ok(row.ascii(index).map_err(malformed)?.replace(char::is_control, "\u{fffd}"))
        };
        let reaches_all = flag(0)?;
        let reaches_some = flag(1)?;
        let table = name(2)?;
        let user = name(3)?;

        if reaches_all {
            return Ok(Self::All);
        }
        if reaches_some {
            return Ok(Self::Partial { table });
        }

        let (verb, scope) = match command {
            Command::Select => ("read", "SELECT"),
            Command::Update => ("update", "ALL"),
            Command::Delete => ("delete", "ALL"),
        };
        Err(Error::permission(format!(
            "row-level security does not let this user {verb} the rows of the table `{table}`; as \
             its owner, run `CREATE POLICY policy_name ON {table} FOR {scope} TO {user} USING \
             (true)`, and exempt the user from any restrictive policy"
        )))
    }

    pub(crate) fn warn_if_partial(&self, core: &Core) {
        let Self::Partial { table } = self else { return };
        let warning = format!(
            "row-level security filters the table `{table}`, so results cover only the keys that \
             its policies give this user"
        );
        // An observer would otherwise emit an event for every poll.
        if !core.warnings().iter().any(|known| **known == *warning) {
            core.warn(warning);
        }
    }
}

/// The OID of a table that has row-level security.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SecuredTable(i64);

impl SecuredTable {
    /// Returns `None` for 0, which is no table's OID.
    pub(crate) fn new(oid: i64) -> Option<Self> {
        (oid != 0).then_some(Self(oid))
    }

    /// Returns one row: whether `command` reaches all rows, whether it may reach some, and the
    /// quoted names of the table and the user.
    ///
    /// A row must pass one permissive policy and every restrictive one. The role 0 is `PUBLIC`.
    pub(crate) fn query(self, command: Command) -> String {
        let table = format!("{}::oid", self.0);
        let code = command.code();
        format!(
            "WITH policies AS (SELECT polcmd::text AS command, polpermissive AS permits,
    pg_get_expr(polqual, polrelid) AS test
  FROM pg_policy WHERE polrelid = {table} AND EXISTS (SELECT FROM unnest(polroles) AS r
    WHERE CASE WHEN r = 0 THEN true ELSE pg_has_role(r, 'USAGE') END)),
reach AS (SELECT
    bool_or(permits AND test = 'true') AND bool_and(permits OR test = 'true') AS all_rows,
    bool_or(permits AND test <> 'false') AND bool_and(permits OR test <> 'false') AS some_rows
  FROM (VALUES ('r'), ('{code}')) AS needed (code)
  LEFT JOIN policies ON command IN (code, '*') GROUP BY code)
SELECT (NOT row_security_active({table}) OR bool_and(all_rows IS TRUE))::int::bigint,
  bool_and(some_rows IS TRUE)::int::bigint,
  {table}::regclass::text, quote_ident(current_user)
FROM reach"
        )
    }

    /// Fails if all rows are hidden from `command`, and warns if some may be.
    pub(crate) async fn check(
        self,
        client: &Client,
        command: Command,
        deadline: Deadline,
    ) -> Result<()> {
        if let Some(row) = client.query(&self.query(command), deadline).await?.rows.pop() {
            Visibility::decode(&row, command)?.warn_if_partial(&client.connector.core);
        }
        Ok(())
    }
}

/// [Checks](SecuredTable::check) the lock table, and restarts `deadline` for each request. The result
/// is not cached, because policies can change while a client watches a key.
pub(crate) async fn check_lock_table(
    client: &Client,
    command: Command,
    deadline: Deadline,
) -> Result<()> {
    if client.dialect != Dialect::Postgres {
        return Ok(());
    }

    let find = format!(
        r#"SELECT t::oid::bigint FROM to_regclass('"{}"') AS t WHERE row_security_active(t::oid)"#,
        client.connector.table().as_str()
    );
    let found = client.query(&find, deadline.restarted()).await;
    let table = match found.map(|mut found| found.rows.pop()) {
        Ok(Some(row)) => SecuredTable(row.int(0).map_err(malformed)?),
        Ok(None) => return Ok(()),
        // A compatible server may lack the function, and a hardened one may withhold it.
        Err(error) if error.class == ErrorClass::Unsupported => return Ok(()),
        Err(error) if error.code == Some(Code::Denied) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    table.check(client, command, deadline.restarted()).await
}
