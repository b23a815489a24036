//! Sends a batch to MySQL or MariaDB.
//!
//! Their writes cannot skip a locked row. A batch therefore fails at once if it has one, and is
//! repeated once without it.

use std::time::Instant;

use lockkit_core::Deadline;
use lockkit_core::support::Outcome;

use super::Write;
use crate::server::client::{Client, Response};
use crate::server::error::{Code, SqlError};
use crate::server::format::dialect::LOCK_WAIT_TIMEOUT;
use crate::server::format::hex::decode_hex;
use crate::server::format::table::{BatchClaim, mysql_batch};
use crate::server::strategy::outcome::may_have_committed;

pub(super) async fn send(
    client: &Client,
    write: Write,
    claims: &[&BatchClaim],
    deadline: Deadline,
) -> Result<Response, SqlError> {
    let started = Instant::now();
    let conflict = match send_once(client, write, claims, &[], deadline).await {
        Err(error) if error.code == Some(Code::Conflict) => error,
        result => return result,
    };
    // After a lock wait timeout, for example on a gap lock, a retry would wait just as long.
    if started.elapsed() >= LOCK_WAIT_TIMEOUT {
        return Err(conflict);
    }

    let find_locked = mysql_batch::find_locked(client.connector.table(), claims);
    let Ok(found) = client.execute_once(&find_locked, &[], deadline).await else {
        return Err(conflict);
    };
    let rows = found.result.rows.iter();
    let keys: Vec<_> = rows.filter_map(|row| decode_hex(&row.ascii(0).ok()?)).collect();
    let is_locked =
        |claim: &&BatchClaim| keys.iter().filter(|key| *key == claim.key.as_str()).count() == 1;
    let (skipped, rest): (Vec<_>, Vec<_>) = claims.iter().copied().partition(is_locked);
    if rest.is_empty() && matches!(write, Write::Release) {
        return Err(conflict);
    }
    send_once(client, write, &rest, &skipped, deadline).await
}

/// Applies `write` to `claims`. An acquire also reads the rows of those that it has `skipped`.
async fn send_once(
    client: &Client,
    write: Write,
    claims: &[&BatchClaim],
    skipped: &[&BatchClaim],
    deadline: Deadline,
) -> Result<Response, SqlError> {
    let Write::Acquire { ttl } = write else {
        let release = mysql_batch::release(client.connector.table(), claims);
        return client.execute_once(&release, &[], deadline).await;
    };

    let acquire = mysql_batch::acquire(client.connector.table(), claims, skipped, ttl);
    match client.execute_once(&acquire, &[], deadline).await {
        // The read at the end of the request can fail after the write has committed.
        Err(error) if may_have_committed(&error) && error.code != Some(Code::Conflict) => {
            Err(error.with_outcome(Outcome::Unknown))
        }
        result => result,
    }
}
