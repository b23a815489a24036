//! Operations that are not part of a claim.
//!
//! Every strategy's table stores the key in the column `name`.

use std::sync::Arc;

use lockkit_core::{
    AdminOps, Baseline, Cursor, Deadline, Error, Holder, Key, Page, Result, Server, Which,
};

use crate::common::listing::{PAGE_SIZE, page_of, remaining_names};
use crate::common::table::TableName;
use crate::server::baseline::BaselineWrites;
use crate::server::client::{Client, RequestOrder};
use crate::server::config::options::SqlOptions;
use crate::server::deployment::privileges::Privilege;
use crate::server::diagnostics;
use crate::server::driver::connection::Row;
use crate::server::error::{empty_if_withheld, malformed};
use crate::server::format::dialect::Dialect;
use crate::server::format::hex::decode_hex;
use crate::server::format::statement::{Statement, Value};
use crate::server::grace::Grace;
use crate::server::peers;
use crate::server::row_security::{Command, check_lock_table};
use crate::server::strategy::LockStrategy;
use crate::server::watermark::Watermarks;

pub(crate) struct SqlAdmin {
    client: Arc<Client>,
    strategy: Arc<dyn LockStrategy>,
    watermarks: Arc<Watermarks>,
    pub(crate) grace: Arc<Grace>,
    list: Statement,
    privileges: Vec<Privilege>,
    baseline: BaselineWrites,
}

/// Returns the hex-encoded names in `from..until`, and whether each is held. Index 0 is for
/// PostgreSQL, index 1 for MySQL.
const LIST: [&str; 2] = [
    r#"SELECT encode(name, 'hex'),
  (ends > (extract(epoch FROM clock_timestamp()) * 1000000)::bigint)::int::bigint
FROM "{t}" WHERE name >= {from} AND name < {until} ORDER BY name LIMIT {limit}"#,
    "SELECT HEX(name), CASE WHEN ends > TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) \
     THEN 1 ELSE 0 END FROM `{t}` WHERE name >= {from} AND name < {until} ORDER BY name LIMIT {limit}",
];

impl SqlAdmin {
    pub(crate) fn new(
        client: &Arc<Client>,
        strategy: &Arc<dyn LockStrategy>,
        options: &SqlOptions,
        table: &TableName,
    ) -> Self {
        let strategy = Arc::clone(strategy);
        let dialect = client.dialect;
        let client = Arc::clone(client);
        let list = LIST[usize::from(dialect == Dialect::MySql)];
        let list = list.replace("{t}", table.as_str()).replace("{limit}", &PAGE_SIZE.to_string());
        let list = Statement::new(dialect, &list, &["from", "until"]);
        let watermarks = Arc::new(Watermarks::new(Arc::clone(&client), options));
        let grace = Arc::new(Grace::new(Arc::clone(&client), Arc::clone(&watermarks), options));
        let privileges = Privilege::all(dialect, options, table);
        let baseline = if options.fences {
            BaselineWrites::new(dialect, options.strategy, table)
        } else {
            BaselineWrites::without_table(dialect)
        };
        Self { client, strategy, watermarks, grace, list, privileges, baseline }
    }

    async fn read_holders(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<Option<Holder>>> {
        let holders = self.client.within(deadline, self.strategy.holders(keys, deadline)).await;
        let mut holders = empty_if_withheld(holders)?;
        holders.resize(keys.len(), None);
        Ok(holders)
    }
}

/// The engine does not cancel these methods, so each limits its requests with [`Client::within`] or
/// [`Client::execute`].
impl AdminOps for SqlAdmin {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        let client = &self.client;
        if client.connector.core.is_read_only() {
            client.query("SELECT 1", deadline).await?;
        } else {
            match client.within(deadline, self.strategy.ping(deadline)).await {
                Err(denied @ Error::Permission(_)) => {
                    return Err(diagnostics::explain_denial(client, denied, deadline).await);
                }
                result => empty_if_withheld(result)?,
            }
        }
        client.connector.compare_hosts(deadline).await;
        Ok(())
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        let holder = self.client.within(deadline, self.strategy.inspect(key, deadline)).await;
        let holder = empty_if_withheld(holder)?;
        if holder.is_none() {
            check_lock_table(&self.client, Command::Select, deadline).await?;
        }
        Ok(holder)
    }

    async fn holders(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<Option<Holder>>> {
        let holders = self.read_holders(keys, deadline).await?;
        if holders.contains(&None) {
            check_lock_table(&self.client, Command::Select, deadline).await?;
        }
        Ok(holders)
    }

    async fn held(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<bool>> {
        Ok(self.read_holders(keys, deadline).await?.iter().map(Option::is_some).collect())
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, deadline: Deadline) -> Result<Page> {
        let range = remaining_names(prefix, from);
        let args = [("from", Value::Bytes(&range.start)), ("until", Value::Bytes(&range.end))];
        let response = self.client.execute(&self.list, &args, deadline).await;
        let result = empty_if_withheld(response.map(|each| each.result).map_err(Error::from))?;
        check_lock_table(&self.client, Command::Select, deadline).await?;

        let row = |row: &Row| {
            // A name that is not UTF-8 is not a lockkit key.
            Ok((decode_hex(&row.ascii(0)?).unwrap_or_default(), row.int(1)? != 0))
        };
        let rows = result.rows.iter().map(row).collect::<Result<Vec<_>, _>>();
        Ok(Page::in_order(rows.map_err(malformed)?, PAGE_SIZE))
    }

    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        let Self { client, watermarks, grace, privileges, .. } = self;
        let current =
            diagnostics::describe(client, watermarks, grace, privileges, deadline).await?;
        Ok(peers::describe_all(&client.connector, current).await)
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        // This comes first, because an update that a policy filters looks like a lost race.
        check_lock_table(&self.client, Command::Update, deadline).await?;

        let deadline = deadline.restarted();
        let release = self.strategy.force_release(key, which, deadline);
        empty_if_withheld(self.client.within(deadline, release).await)
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        Ok(self.watermarks(std::slice::from_ref(name), deadline).await?.pop().unwrap_or(0))
    }

    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        self.client.within(deadline, self.watermarks.read(names, deadline)).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.raise_watermarks(&[(name.clone(), value)], deadline).await
    }

    async fn raise_watermarks(&self, raises: &[(Key, u64)], deadline: Deadline) -> Result<()> {
        self.client.within(deadline, self.watermarks.raise(raises, deadline)).await
    }

    async fn raise_watermark_from(
        &self,
        name: &Key,
        expected: u64,
        value: u64,
        deadline: Deadline,
    ) -> Result<bool> {
        let replace = self.watermarks.replace(name, expected, value, deadline);
        self.client.within(deadline, replace).await
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        self.client.within(deadline, self.watermarks.remove(name, deadline)).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let range = remaining_names(prefix, from);
        let names = self.client.within(deadline, self.watermarks.list(&range, deadline)).await?;
        Ok(page_of(&names))
    }

    fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
        let core = self.client.connector.core.clone();
        let key = key.clone();
        let order = RequestOrder::new();
        let deadline = core.background_deadline();
        Some(Baseline::new(&core, async move {
            self.baseline.write(&self.client, &key, &order, deadline).await
        }))
    }
}
