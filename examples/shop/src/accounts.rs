//! The accounts of the customers and the shop.

use std::ops::Range;

use lockkit::{DistributedLock, Guards, LockExt};

use crate::Result;
use crate::database::Database;

pub(crate) const SHOP: i64 = 0;
pub(crate) const CUSTOMERS: Range<i64> = 1..13;

/// Enough for all tickets.
const OPENING_BALANCE: i64 = 2500;

pub(crate) async fn create(database: &Database) -> Result<()> {
    let table = "CREATE TABLE accounts (account INTEGER PRIMARY KEY, balance INTEGER NOT NULL)";
    sqlx::query(table).execute(database.pool()).await?;
    let balances = CUSTOMERS.map(|customer| (customer, OPENING_BALANCE));
    for (account, balance) in balances.chain([(SHOP, 0)]) {
        let insert = sqlx::query("INSERT INTO accounts VALUES (?, ?)");
        insert.bind(account).bind(balance).execute(database.pool()).await?;
    }
    Ok(())
}

/// `all` sorts the keys, so transfers in opposite directions cannot deadlock.
pub(crate) async fn transfer(
    lock: &dyn DistributedLock,
    database: &Database,
    from: i64,
    to: i64,
    amount: i64,
) -> Result<()> {
    let guards = lock.all([from, to].map(|account| format!("account:lock:{account}"))).await?;
    let result = book(database, &guards, [(from, -amount), (to, amount)]).await;
    // A failed release does not undo the write.
    let _ = guards.release().await;
    result
}

/// Applies all `changes`, or none if one would overdraw its account.
async fn book(database: &Database, guards: &Guards, changes: [(i64, i64); 2]) -> Result<()> {
    let mut tx = database.begin_fenced(guards).await?;
    for (account, change) in changes {
        let read = sqlx::query_scalar("SELECT balance FROM accounts WHERE account = ?");
        let balance: i64 = read.bind(account).fetch_one(&mut *tx).await?;
        if balance + change < 0 {
            return Err(format!("account {account} has only {balance}").into());
        }
        let update = sqlx::query("UPDATE accounts SET balance = ? WHERE account = ?");
        update.bind(balance + change).bind(account).execute(&mut *tx).await?;
    }
    Ok(tx.commit().await?)
}

/// Returns the balance of the shop, and the sum of all balances.
pub(crate) async fn totals(database: &Database) -> Result<(i64, i64)> {
    let query = "SELECT sum(balance) FILTER (WHERE account = ?), sum(balance) FROM accounts";
    Ok(sqlx::query_as(query).bind(SHOP).fetch_one(database.pool()).await?)
}
