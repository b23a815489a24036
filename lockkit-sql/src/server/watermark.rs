//! Reads, lists, raises and removes watermarks, and creates their table on the first raise.

use std::error::Error as _;
use std::ops::Range;
use std::sync::Arc;

use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Deadline, Error, Key, Result};

use crate::common::table::TableName;
use crate::common::watermark::decode_values;
use crate::server::client::Client;
use crate::server::config::options::SqlOptions;
use crate::server::deployment::privileges::probe_upsert;
use crate::server::driver::connection::{QueryResult, Request, Row};
use crate::server::driver::probe::Queryable;
use crate::server::error::{Code, SqlError, malformed, missing_schema, read_only};
use crate::server::format::dialect::{Dialect, WRITABLE};
use crate::server::format::statement::Statement;
use crate::server::format::watermark as sql;
use crate::server::pool::PooledConnection;
use crate::server::row_security::{Command, SecuredTable, Visibility};

/// The watermarks that belong to one lock table. The caller bounds the duration of each method.
pub(crate) struct Watermarks {
    client: Arc<Client>,
    /// The value of `schema=`.
    schema: Option<String>,
    migrate: bool,
    /// PostgreSQL: where the table was last found. A query of a missing table would log an error on
    /// the server, so until then a read only searches the catalog.
    last_found: Mutex<Option<Place>>,
}

/// Where the table is, or belongs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Place {
    /// The quoted name of the PostgreSQL schema. Empty if it is unknown, and in MySQL.
    schema: String,
    has_table: bool,
    /// Set if the table has row-level security.
    secured: Option<SecuredTable>,
}

#[derive(Debug, Clone, Copy)]
enum Access {
    Read,
    Raise,
    Remove,
}

impl Watermarks {
    pub(crate) fn new(client: Arc<Client>, options: &SqlOptions) -> Self {
        let schema = options.schema.clone();
        Self { client, schema, migrate: options.migrate, last_found: Mutex::default() }
    }

    fn lock_table(&self) -> &TableName {
        self.client.connector.table()
    }

    pub(crate) async fn read(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        // A tenant gets no warning here, because each of its jobs reads its own record.
        let (rows, _) =
            self.select(|table| sql::read(self.client.dialect, table, names), deadline).await?;
        let found = rows.iter().map(|row| (row.int(0).ok(), row.int(1).ok()));
        decode_values(self.lock_table(), names.len(), found)
    }

    /// Returns one page of the names in `range`.
    pub(crate) async fn list(
        &self,
        range: &Range<Vec<u8>>,
        deadline: Deadline,
    ) -> Result<Vec<Vec<u8>>> {
        let (rows, visibility) =
            self.select(|table| sql::list(self.client.dialect, table, range), deadline).await?;
        visibility.warn_if_partial(&self.client.connector.core);

        let decode = |row: &Row| Ok(hex::decode(&*row.ascii(0)?).unwrap_or_default());
        rows.iter().map(decode).collect::<Result<_, _>>().map_err(malformed)
    }

    /// Runs the query that `query` builds from the table's identifier, on a server that accepts
    /// writes. A missing table has no rows.
    async fn select(
        &self,
        query: impl Fn(&str) -> String,
        deadline: Deadline,
    ) -> Result<(Vec<Row>, Visibility)> {
        let (place, mut result) = match self.client.dialect {
            Dialect::Postgres => self.locate_and_run(Access::Read, query, deadline).await?,
            Dialect::MySql => (Place::default(), self.select_mysql(query, deadline).await?),
        };

        let mut visibility = Visibility::All;
        if place.secured.is_some()
            && let Some(row) = result.rows.pop()
        {
            visibility = Visibility::decode(&row, Command::Select)?;
        }

        // The first row belongs to the check of the server.
        Ok((result.rows.into_iter().skip(1).collect(), visibility))
    }

    /// PostgreSQL: locates the table, and runs the statement that `statement` builds from its
    /// identifier, unless it is missing. That takes one request while the table stays in its place.
    /// A read of a table with row-level security ends with the row of [`SecuredTable::query`].
    async fn locate_and_run(
        &self,
        access: Access,
        statement: impl Fn(&str) -> String,
        deadline: Deadline,
    ) -> Result<(Place, QueryResult)> {
        let mut expected = self.last_found.lock().clone().unwrap_or_default();
        loop {
            let mut text = self.locate_query();
            if expected.has_table {
                text = format!("{text}; {}", statement(&self.table(&expected)));
            }
            if let (Access::Read, Some(table)) = (access, expected.secured) {
                text = format!("{text}; {}", table.query(Command::Select));
            }
            let response = match access {
                Access::Raise if expected.has_table => self.write(&text, deadline).await,
                _ => self.send_read(&text, deadline).await,
            };
            let result = match response {
                Ok(result) => result,
                Err(error) => {
                    *self.last_found.lock() = None;
                    if error.code != Some(Code::MissingTable) || !expected.has_table {
                        return Err(self.explain(access, &expected, error));
                    }
                    expected = Place::default();
                    continue;
                }
            };
            let found = self.decode_place(&result)?;
            if found == expected {
                return Ok((found, result));
            }
            *self.last_found.lock() = Some(found.clone());
            if !found.has_table {
                return Ok((found, QueryResult::default()));
            }
            expected = found;
        }
    }

    /// MySQL reports a missing table only to a user who could read it. Any other user is denied
    /// access whether or not the table exists.
    async fn select_mysql(
        &self,
        query: impl Fn(&str) -> String,
        deadline: Deadline,
    ) -> Result<QueryResult> {
        let place = Place::default();
        let read = query(&self.table(&place));
        // The guard comes first, because a former primary may also lack the table.
        match self.send_read(&format!("SELECT {WRITABLE}; {read}"), deadline).await {
            Err(error) if error.code == Some(Code::MissingTable) => Ok(QueryResult::default()),
            result => result.map_err(|error| self.explain(Access::Read, &place, error)),
        }
    }

    /// A refusal that begins during a job must not cost its record.
    async fn approve_unless_held(&self, deadline: Deadline) -> Result<()> {
        let client = &self.client;
        if !client.has_held() && !client.connector.is_approved() {
            Box::pin(client.approve(client.connect(deadline), deadline)).await?;
        }
        Ok(())
    }

    /// Returns whether the watermark was `expected`, and is now `value`.
    pub(crate) async fn replace(
        &self,
        name: &Key,
        expected: u64,
        value: u64,
        deadline: Deadline,
    ) -> Result<bool> {
        self.approve_unless_held(deadline).await?;
        let dialect = self.client.dialect;
        let statement = |table: &str| sql::replace(dialect, table, name, expected, value);
        if dialect == Dialect::Postgres {
            let (_, result) = self.locate_and_run(Access::Raise, statement, deadline).await?;
            // The first row locates the table.
            return Ok(result.rows.len() > 1);
        }

        let place = Place::default();
        match self.write(&statement(&self.table(&place)), deadline).await {
            Ok(result) => Ok(result.affected > 0),
            Err(error) if error.code == Some(Code::MissingTable) => Ok(false),
            Err(error) => Err(self.explain(Access::Raise, &place, error)),
        }
    }

    pub(crate) async fn raise(&self, raises: &[(Key, u64)], deadline: Deadline) -> Result<()> {
        self.approve_unless_held(deadline).await?;
        let dialect = self.client.dialect;
        let statement = |table: &str| sql::raise(dialect, table, raises);
        let raise =
            async |place: &Place| self.write(&statement(&self.table(place)), deadline).await;
        let explain = |place: &Place, error| self.explain(Access::Raise, place, error);
        let mut place = Place::default();
        match dialect {
            Dialect::Postgres => {
                place = self.locate_and_run(Access::Raise, statement, deadline).await?.0;
                if place.has_table {
                    return Ok(());
                }
            }
            Dialect::MySql => match raise(&place).await {
                Err(error) if error.code == Some(Code::MissingTable) => {}
                result => return result.map(drop).map_err(|error| explain(&place, error)),
            },
        }
        if !self.migrate {
            return Err(Error::configuration(format!(
                "cannot raise the watermark: its table does not exist, and `migrate=false` forbids \
                 creating it; {}",
                self.instructions(&place)
            )));
        }
        let place = self.settle_schema(place, deadline).await?;
        let created = self.send(&self.create_statements(&place), deadline).await;
        self.accept_creation(created).map_err(|error| explain(&place, error))?;
        raise(&place).await.map(drop).map_err(|error| explain(&place, error))
    }

    /// Creates the table for another record than a watermark, unless it exists. It uses the connections of
    /// `connect`, because a pooler may have no room for another.
    pub(crate) async fn create_table<F>(
        &self,
        connect: impl Fn() -> F,
        deadline: Deadline,
    ) -> Result<()>
    where
        F: Future<Output = Result<PooledConnection>>,
    {
        let mut place = Place::default();
        if self.client.dialect == Dialect::Postgres {
            let located = connect().await?.query(&self.locate_query()).await?;
            place = self.decode_place(&located)?;
        }
        if place.has_table {
            return Ok(());
        }

        let place = self.settle_schema(place, deadline).await?;
        let created = connect().await?.query(&self.create_statements(&place)).await;
        Ok(self.accept_creation(created)?)
    }

    /// PostgreSQL: creates the lock table if that is missing too, because it determines the schema.
    async fn settle_schema(&self, place: Place, deadline: Deadline) -> Result<Place> {
        let dialect = self.client.dialect;
        if dialect == Dialect::MySql || !place.schema.is_empty() {
            return Ok(place);
        }
        let text = format!(r#"SELECT 1 FROM "{}" WHERE false"#, self.lock_table().as_str());
        self.client.execute(&Statement::unprepared(dialect, &text), &[], deadline).await?;
        self.locate(deadline).await
    }

    /// Returns whether the watermark existed.
    pub(crate) async fn remove(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let place = self.locate(deadline).await?;
        if !place.has_table {
            return Ok(false);
        }
        if let Some(table) = place.secured {
            table.check(&self.client, Command::Delete, deadline).await?;
        }

        let remove = sql::remove(self.client.dialect, &self.table(&place), name);
        match self.write(&remove, deadline).await {
            Ok(result) => Ok(result.affected > 0),
            // A read fails on a former primary, which may lack a table that the new one has.
            Err(error) if error.code == Some(Code::MissingTable) => {
                self.read(std::slice::from_ref(name), deadline).await.map(|_| false)
            }
            Err(error) => Err(self.explain(Access::Remove, &place, error)),
        }
    }

    fn create_statements(&self, place: &Place) -> String {
        let create = sql::create(self.client.dialect, &self.table(place));
        if self.client.dialect == Dialect::MySql {
            return format!("SELECT {WRITABLE}; {create}");
        }
        let lock_table = self.lock_table();
        format!("{create}; {}; {}", sql::copy_access(lock_table), sql::other_owner(lock_table))
    }

    /// Handles the `response` to [`create_statements`](Self::create_statements).
    fn accept_creation(&self, response: Result<QueryResult, SqlError>) -> Result<(), SqlError> {
        match response {
            Ok(result) => {
                if let Some(warning) = owner_warning(&result) {
                    self.client.connector.core.warn(warning.as_str());
                }
            }
            Err(error) if error.code == Some(Code::AlreadyExists) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Describes what keeps jobs from recording their runs, or endangers the records, with the
    /// remedy. It changes nothing.
    pub(crate) async fn diagnose(&self, deadline: Deadline) -> Result<Option<String>> {
        let dialect = self.client.dialect;
        let place = self.locate(deadline).await?;
        let unusable = |cause: &str| {
            Some(format!("scheduled jobs will not work: {cause}; {}", self.instructions(&place)))
        };
        if place.has_table {
            match self.send(&probe_upsert(&self.table(&place)), deadline).await {
                Ok(_) if dialect == Dialect::MySql => return Ok(None),
                Ok(_) => {
                    let owner = self.send(&sql::other_owner(self.lock_table()), deadline).await?;
                    return Ok(owner_warning(&owner));
                }
                Err(error) if error.code == Some(Code::MissingTable) => {}
                Err(error) => return cause(&error).map(unusable).ok_or_else(|| error.into()),
            }
        }
        if !self.migrate {
            return Ok(unusable(
                "their table does not exist, and `migrate=false` forbids creating it",
            ));
        }
        let may_create = sql::may_create(dialect, self.lock_table(), self.schema.as_deref());
        match self.send(&may_create, deadline).await {
            Ok(result) if !result.rows.is_empty() => Ok(None),
            Err(error) if error.code != Some(Code::Denied) => Err(error.into()),
            _ => Ok(unusable("their table does not exist, and the user may not create it")),
        }
    }

    /// In MySQL, whose catalog omits the tables that the user may not access, this assumes that the
    /// table exists.
    async fn locate(&self, deadline: Deadline) -> Result<Place> {
        if self.client.dialect == Dialect::MySql {
            return Ok(Place { has_table: true, ..Place::default() });
        }
        self.decode_place(&self.send(&self.locate_query(), deadline).await?)
    }

    fn locate_query(&self) -> String {
        let is_read_only = self.client.connector.core.is_read_only();
        sql::locate(self.lock_table(), self.schema.as_deref(), is_read_only)
    }

    /// Decodes the result of [`sql::locate`]. Fails on a standby, which may be stale, and if the
    /// schema is missing.
    fn decode_place(&self, result: &QueryResult) -> Result<Place> {
        let row = result.rows.first().ok_or_else(|| malformed(sqlx::Error::RowNotFound))?;
        let decode = || Ok((row.ascii(0)?, row.int(1)? != 0, row.int(2)? != 0));
        let (schema, has_table, is_writable) = decode().map_err(malformed)?;
        if !is_writable {
            self.client.pool.invalidate(BootInstant::now());
            return Err(read_only(self.client.connector.address()).into());
        }
        if row.int(3).map_err(malformed)? == 0 {
            return Err(missing_schema(self.client.connector.address()).into());
        }
        let secured = SecuredTable::new(row.int(4).map_err(malformed)?);
        Ok(Place { schema, has_table, secured })
    }

    async fn send(&self, text: &str, deadline: Deadline) -> Result<QueryResult, SqlError> {
        self.client.execute_on_other_table(Request::Text(text), deadline).await
    }

    /// Like [`send`](Self::send), for a query without an effect. A job usually finds the pool idle, so this
    /// saves it a round trip.
    async fn send_read(&self, text: &str, deadline: Deadline) -> Result<QueryResult, SqlError> {
        match self.client.pool.read_with_check(text, deadline.priority()).await {
            Some(result) => Ok(result),
            None => self.send(text, deadline).await,
        }
    }

    /// Like [`send`](Self::send), but confirms the commit, and keeps [`WRITABLE`] out of a
    /// statement-based binary log.
    async fn write(&self, text: &str, deadline: Deadline) -> Result<QueryResult, SqlError> {
        let statement = Statement::unprepared(self.client.dialect, text).confirmed();
        self.client.execute_on_other_table(Request::Statement(&statement, &[]), deadline).await
    }

    /// The table's identifier in a statement.
    fn table(&self, place: &Place) -> String {
        match self.schema {
            // The connection adds the schema.
            Some(_) => format!("\"{}\"", self.lock_table().watermarks()),
            None => self.qualified_table(place),
        }
    }

    /// The table's identifier in a message. Its name is never a keyword, so it needs no quotes.
    fn qualified_table(&self, place: &Place) -> String {
        let table = self.lock_table().watermarks();
        match &self.schema {
            Some(schema) => format!("\"{schema}\".{table}"),
            None if place.schema.is_empty() => table,
            None => format!("{}.{table}", place.schema),
        }
    }

    fn instructions(&self, place: &Place) -> String {
        let table = self.qualified_table(place).replace(char::is_control, "\u{fffd}");
        format!(
            "as an administrator, run `{}` unless the table exists, and `GRANT SELECT, INSERT, \
             UPDATE, DELETE ON {table} TO user_name` (reading needs only SELECT, and only removal \
             needs DELETE)",
            sql::create(self.client.dialect, &table)
        )
    }

    /// Replaces the messages of statement errors, which refer to the lock table.
    fn explain(&self, access: Access, place: &Place, error: SqlError) -> Error {
        let operation = match access {
            Access::Read => "read",
            Access::Raise => "raise",
            Access::Remove => "remove",
        };
        let class = error.class;
        let outcome = error.outcome;
        let Some(cause) = cause(&error) else { return error.into() };
        let text =
            format!("cannot {operation} the watermark: {cause}; {}", self.instructions(place));
        let explained = SqlError::new(class, outcome, text);
        let source = error.source().and_then(|source| source.downcast_ref::<sqlx::Error>());
        match source.and_then(sqlx::Error::as_database_error) {
            Some(server_error) => explained.with_source(server_error.message()).into(),
            None => explained.into(),
        }
    }
}

/// The cause of an error that an administrator can resolve.
fn cause(error: &SqlError) -> Option<&'static str> {
    match error.code? {
        Code::Denied => Some("the user lacks a privilege"),
        Code::MissingTable => Some("its table does not exist"),
        Code::WrongTable => Some("another table has the name of its table, and must be renamed"),
        _ => None,
    }
}

/// Converts the result of [`sql::other_owner`], which exists only in PostgreSQL.
fn owner_warning(result: &QueryResult) -> Option<String> {
    let row = result.rows.first().filter(|row| matches!(row, Row::Postgres(_)))?;
    let remedy = row.ascii(0).ok()?.replace(char::is_control, "\u{fffd}");
    Some(format!(
        "the records of jobs belong to another role than the lock table, so dropping that role \
         fails or makes jobs run again; as an administrator, run `{remedy}`"
    ))
}
