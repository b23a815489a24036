//! The PostgreSQL locks that lockkit is compared with: a minimal lock (the baseline) and sqlx's
//! advisory lock.

use async_trait::async_trait;
use sqlx::PgPool;
use sqlx::postgres::{PgAdvisoryLock, PgPoolOptions};

use crate::work::MAX_TASKS;
use crate::worker::{Cycle, Locker, pause};

async fn connect(url: &str) -> PgPool {
    let options = PgPoolOptions::new().max_connections(MAX_TASKS as u32);
    options.connect(url).await.expect("failed to connect")
}

/// Inserts a row to acquire and deletes it to release.
pub struct Baseline(PgPool);

impl Baseline {
    pub async fn new(url: &str) -> Self {
        let pool = connect(url).await;
        let table = "CREATE TABLE IF NOT EXISTS baseline (key text PRIMARY KEY)";
        sqlx::query(table).execute(&pool).await.expect("failed to create the table");
        Self(pool)
    }
}

#[async_trait]
impl Locker for Baseline {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let take = "INSERT INTO baseline VALUES ($1) ON CONFLICT DO NOTHING";
        let free = "DELETE FROM baseline WHERE key = $1";
        loop {
            let taken =
                sqlx::query(take).bind(&cycle.key).execute(&self.0).await.expect("request failed");
            if taken.rows_affected() == 1 {
                break;
            }
            pause().await;
        }
        cycle.hold(None).await;
        sqlx::query(free).bind(&cycle.key).execute(&self.0).await.is_ok()
    }
}

/// sqlx's session-level advisory lock, which writes nothing to disk.
pub struct Advisory(PgPool);

impl Advisory {
    pub async fn new(url: &str) -> Self {
        Self(connect(url).await)
    }
}

#[async_trait]
impl Locker for Advisory {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let connection = self.0.acquire().await.expect("failed to connect");
        let lock = PgAdvisoryLock::new(&cycle.key);
        let Ok(guard) = lock.acquire(connection).await else { return false };
        cycle.hold(None).await;
        guard.release_now().await.is_ok()
    }
}
