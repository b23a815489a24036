//! The tickets, in segments. Each segment has its own key, so that several buyers are served at once.

use lockkit::{DistributedLock, Guard, LockExt};

use crate::Result;
use crate::database::Database;

const SEGMENTS: i64 = 4;
const TICKETS_PER_SEGMENT: i64 = 25;

pub(crate) async fn create(database: &Database) -> Result<()> {
    let tables = "CREATE TABLE segments (segment INTEGER PRIMARY KEY, remaining INTEGER NOT NULL);
        CREATE TABLE tickets (customer INTEGER NOT NULL)";
    sqlx::raw_sql(tables).execute(database.pool()).await?;
    for segment in 0..SEGMENTS {
        let insert = sqlx::query("INSERT INTO segments VALUES (?, ?)");
        insert.bind(segment).bind(TICKETS_PER_SEGMENT).execute(database.pool()).await?;
    }
    Ok(())
}

fn key(segment: i64) -> String {
    format!("stock:lock:{segment}")
}

/// Gives `customer` a ticket. Returns `false` if they are sold out.
pub(crate) async fn reserve(
    lock: &dyn DistributedLock,
    database: &Database,
    customer: i64,
) -> Result<bool> {
    loop {
        // This read is only a hint, because it has no lock.
        let query = sqlx::query_scalar("SELECT segment FROM segments WHERE remaining > 0");
        let segments: Vec<i64> = query.fetch_all(database.pool()).await?;
        if segments.is_empty() {
            return Ok(false);
        }

        let keys: Vec<_> = segments.iter().copied().map(key).collect();
        let guard = lock.any(keys).await?;
        let is_locked = |segment: &i64| key(*segment) == guard.key().as_str();
        let segment = segments.into_iter().find(is_locked).ok_or("an unknown key was granted")?;
        let taken = take(database, &guard, segment, customer).await;
        // A failed release does not undo the write.
        let _ = guard.release().await;
        if taken? {
            return Ok(true);
        }
    }
}

/// Returns `false` if the segment has been sold out in the meantime.
async fn take(database: &Database, guard: &Guard, segment: i64, customer: i64) -> Result<bool> {
    let mut tx = database.begin_fenced([guard]).await?;
    let read = sqlx::query_scalar("SELECT remaining FROM segments WHERE segment = ?");
    let remaining: i64 = read.bind(segment).fetch_one(&mut *tx).await?;
    if remaining == 0 {
        return Ok(false);
    }

    let update = sqlx::query("UPDATE segments SET remaining = ? WHERE segment = ?");
    update.bind(remaining - 1).bind(segment).execute(&mut *tx).await?;
    sqlx::query("INSERT INTO tickets VALUES (?)").bind(customer).execute(&mut *tx).await?;
    tx.commit().await?;
    Ok(true)
}

/// Returns how many tickets are sold, and how many are left.
pub(crate) async fn totals(database: &Database) -> Result<(i64, i64)> {
    let query = "SELECT (SELECT count(*) FROM tickets), sum(remaining) FROM segments";
    Ok(sqlx::query_as(query).fetch_one(database.pool()).await?)
}
