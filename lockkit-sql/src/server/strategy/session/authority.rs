//! Proves that the server which holds a lock is still the primary.
//!
//! A former primary keeps its sessions and their locks, and still serves reads. It is either
//! read-only, or it cannot commit because its synchronous standby was promoted. A renewal therefore
//! checks that the server is not read-only, and also commits a write if commits may depend on a
//! replica. With `fences=false` it has nothing to write to, which the capabilities declare.

use lockkit_core::{BootInstant, Claim, Deadline, Error, Result};

use super::SessionStrategy;
use super::connection::Session;
use super::statements::NEEDS_COMMIT;
use crate::common::strategy::Strategy;
use crate::server::client::RequestOrder;
use crate::server::driver::connection::QueryResult;
use crate::server::format::session::fence_args;
use crate::server::format::statement::Bindings;
use crate::server::pool::Via;

/// Appended to the check of a MySQL renewal, because these settings can change at run time. `SHOW`
/// omits those that a server does not have. Every server has `log_bin`.
pub(super) const MYSQL_REPLICATION: &str = "; SHOW GLOBAL VARIABLES WHERE variable_name IN \
    ('log_bin', 'rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled', 'wsrep_on', \
    'group_replication_group_name')";

/// Whether a commit must confirm this response to [`check_held`](super::statements::check_held).
pub(super) fn needs_commit(result: &QueryResult) -> bool {
    let rows = result.rows.iter().skip(1);
    let settings: sqlx::Result<Vec<_>> =
        rows.map(|row| Ok((row.ascii(0)?, row.ascii(1)?))).collect();
    result.number() == NEEDS_COMMIT && !settings.is_ok_and(|all| commits_locally(&all))
}

/// Whether the rows of [`MYSQL_REPLICATION`] show that a commit involves no other server.
fn commits_locally(settings: &[(String, String)]) -> bool {
    !settings.is_empty()
        && settings
            .iter()
            .all(|(name, value)| name == "log_bin" || matches!(value.as_str(), "" | "OFF"))
}

impl SessionStrategy {
    /// Commits a write on `server`, by generating a fencing token and discarding it.
    ///
    /// # Cancel safety
    /// A request that was already sent keeps running if this future is dropped.
    pub(super) async fn prove_authority(
        &self,
        session: &mut Session,
        (claim, server): (&Claim, i64),
        order: &RequestOrder,
        deadline: Deadline,
    ) -> Result<()> {
        // A reader keeps the intent marker of a waiting writer.
        let args = fence_args(&claim.key, true, 0, server);
        self.commit_token(session, &args, order, deadline).await.map(drop)
    }

    /// Runs the statement that generates a fencing token, on the server that `session` is connected to.
    ///
    /// # Cancel safety
    /// A request that was already sent keeps running if this future is dropped.
    pub(super) async fn commit_token(
        &self,
        session: &mut Session,
        args: Bindings<'_>,
        order: &RequestOrder,
        deadline: Deadline,
    ) -> Result<QueryResult> {
        let client = &self.client;
        let fence = &self.statements.fence;
        if self.strategy == Strategy::Advisory {
            return Ok(self.run(session, fence, args, deadline).await?.result);
        }
        // The session's transaction must stay open, so commit on a second connection. The
        // client's pool has one connection for each session.
        let response =
            client.execute_in_order(Via::AnyConnection, fence, args, deadline, Some(order)).await?;
        if response.result.affected == 0 {
            // Either pool may still be connected to the former primary.
            self.sessions.invalidate(BootInstant::now());
            client.pool.invalidate(BootInstant::now());
            return Err(Error::unavailable(
                "cannot confirm the row lock: a second connection reached a different server",
            ));
        }
        Ok(response.result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_and_unknown_servers_need_a_commit() {
        for (settings, local) in [
            ("", false),
            ("log_bin=ON wsrep_on=OFF group_replication_group_name=", true),
            ("log_bin=OFF wsrep_on=ON", false),
            ("log_bin=ON group_replication_group_name=g", false),
            ("log_bin=ON rpl_semi_sync_source_enabled=ON", false),
        ] {
            let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
            let rows: Vec<_> = pairs.map(|(name, value)| (name.into(), value.into())).collect();
            assert_eq!(commits_locally(&rows), local, "{settings}");
        }
    }
}
