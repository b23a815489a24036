//! The locking strategies: how a claim is acquired, renewed and released.

mod outcome;
mod renewal;
mod row_claim;
pub(crate) mod session;
pub(crate) mod table;
pub(crate) mod version;

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use lockkit_core::{
    Claim, Contender, Deadline, Error, Holder, Key, Priority, Result, Stage, Which,
};

use crate::server::client::Client;
use crate::server::driver::connection::Row;
use crate::server::error::malformed;
use crate::server::format::hex::decode_hex;
use crate::server::format::read_many::ReadMany;
use crate::server::pool::PooledConnection;

/// The deadline of an attempt's read. That of a waiter usually finds the key still busy.
fn for_read(stage: Stage, deadline: Deadline) -> Deadline {
    if stage == Stage::Wait { deadline.with_priority(Priority::Poll) } else { deadline }
}

/// Reads the holder of each of `keys`. `decode` returns that of a row, whose `key_column` has its key.
async fn read_holders(
    client: &Client,
    (query, key_column): (&ReadMany, usize),
    keys: &[Key],
    deadline: Deadline,
    decode: fn(&Row) -> Result<Option<Holder>, sqlx::Error>,
) -> Result<Vec<Option<Holder>>> {
    let response = client.execute(&query.statement(keys), &[], deadline).await?;
    let mut holders = HashMap::new();
    for row in &response.result.rows {
        let key = decode_hex(&row.ascii(key_column).map_err(malformed)?).unwrap_or_default();
        holders.insert(key, decode(row).map_err(malformed)?);
    }
    Ok(keys.iter().map(|key| holders.get(key.as_str()).cloned().flatten()).collect())
}

/// A strategy bound to one table. All methods except `contend` run on the background runtime.
pub(crate) trait LockStrategy: Send + Sync + 'static {
    /// Creates the backend operations for one claim. Does no I/O.
    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender>;

    /// Starts to open the connections that an attempt of `client` needs, and returns the first.
    fn connect(
        self: Arc<Self>,
        client: &Client,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<PooledConnection>> {
        Box::pin(async move {
            client.pool.warm_up();
            client.connect(deadline).await
        })
    }

    /// Checks that the server is reachable and lets this client write to the table.
    fn ping(&self, deadline: Deadline) -> BoxFuture<'_, Result<()>>;

    /// Returns the current holder of `key`.
    fn inspect<'a>(
        &'a self,
        _key: &'a Key,
        _deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<Holder>>> {
        Box::pin(async { Err(Error::unsupported("sql", "holder inspection")) })
    }

    /// Returns the current holder of each of `keys`, of which there is at least one.
    fn holders<'a>(
        &'a self,
        _keys: &'a [Key],
        _deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<Option<Holder>>>> {
        Box::pin(async { Err(Error::unsupported("sql", "holder inspection")) })
    }

    /// Releases the claims that `which` selects, and returns whether there were any.
    fn force_release<'a>(
        &'a self,
        _key: &'a Key,
        _which: Which,
        _deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async { Err(Error::unsupported("sql", "forced release")) })
    }

    /// Closes the connections that the strategy has in addition to the client's.
    fn close(&self) {}
}
