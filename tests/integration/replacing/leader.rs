use std::time::Duration;

use lockkit::Request;
use lockkit::prelude::*;

/// The old election: takes or renews the lease in the application's own table.
async fn holds_old_lease(pool: &sqlx::PgPool, id: &str) -> bool {
    let renew = "UPDATE leader SET id = $1, expires = now() + interval '10 s' \
                 WHERE id = $1 OR expires < now()";
    let result = sqlx::query(renew).bind(id).execute(pool).await;
    result.is_ok_and(|result| result.rows_affected() == 1)
}

/// Calls `step` only while this instance has won both elections.
pub async fn lead(
    locks: &dyn DistributedLock,
    pool: &sqlx::PgPool,
    id: &str,
    step: impl Fn() + Sync,
) -> lockkit::Result<()> {
    let candidate = Request::new("scheduler:lock:leader").label(id);
    let term = async || loop {
        // The next release removes this condition, and then the table.
        if holds_old_lease(pool, id).await {
            step();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    locks.lead(candidate, |_| term()).await
}
