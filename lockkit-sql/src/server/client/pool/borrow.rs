//! Lets a holder use any open connection of its client. A new one may be refused, and on a slow
//! network its handshake takes longer than a lease.

use std::pin::pin;

use futures_util::future::{Either, select};
use lockkit_core::support::Deadline;
use tokio::time::sleep;

use super::Pool;
use crate::server::client::checkout::PooledConnection;
use crate::server::error::SqlError;

impl Pool {
    /// Like [`acquire_or_borrow`](Self::acquire_or_borrow), but also takes a connection of either pool
    /// that finishes a request meanwhile, ahead of the callers that are queued for it.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub(crate) async fn acquire_with_priority(
        &self,
        spare: &Self,
        deadline: Deadline,
    ) -> Result<PooledConnection, SqlError> {
        let mut own = pin!(self.intercept(deadline));
        let error = {
            let idle_or_new = pin!(self.acquire_or_borrow(spare, deadline));
            let borrowed = pin!(async {
                sleep(deadline.one_request().hedge_delay()).await;
                spare.intercept(deadline).await
            });
            match select(idle_or_new, select(&mut own, borrowed)).await {
                Either::Left((Err(error), _)) => error,
                Either::Left((Ok(conn), _)) => return Ok(conn),
                Either::Right((intercepted, _)) => return Ok(intercepted.factor_first().0),
            }
        };
        if spare.permits.available_permits() == spare.size {
            return Err(error);
        }
        // The other half of the time is left for a retry.
        let wait = deadline.at_most(deadline.remaining() / 2).one_request();
        let borrowed = pin!(spare.intercept(deadline));
        let intercepted = wait.limit(select(own, borrowed)).await.map_err(|_| error)?;
        Ok(intercepted.factor_first().0)
    }

    /// Like [`acquire`](Self::acquire), but borrows an idle connection of `spare` if this pool fails,
    /// or has provided none after a short delay.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub(crate) async fn acquire_or_borrow(
        &self,
        spare: &Self,
        deadline: Deadline,
    ) -> Result<PooledConnection, SqlError> {
        let mut own = pin!(self.acquire(deadline));
        loop {
            let lend = async {
                sleep(deadline.one_request().hedge_delay()).await;
                spare.lend(deadline).await
            };
            match select(&mut own, Box::pin(lend)).await {
                Either::Left((Ok(conn), _)) | Either::Right((Some(conn), _)) => return Ok(conn),
                Either::Left((Err(error), lend)) => {
                    drop(lend);
                    return Box::pin(spare.lend(deadline)).await.ok_or(error);
                }
                Either::Right((None, _)) => {}
            }
        }
    }

    /// Returns an idle connection.
    async fn lend(&self, deadline: Deadline) -> Option<PooledConnection> {
        if self.idle.is_empty() {
            return None;
        }
        self.acquire(deadline).await.ok()
    }

    /// Waits for the next connection that finishes a request and needs no check.
    async fn intercept(&self, deadline: Deadline) -> PooledConnection {
        loop {
            let Ok(mut pooled) = self.idle.reserve_next().await else { continue };
            if let Some(conn) = pooled.conn.take_if(|conn| self.needs_check(conn)) {
                self.idle.put(conn);
                continue;
            }
            pooled.deadline = deadline;
            return pooled;
        }
    }
}
