//! Row locks behind a transaction pooler, which has few server connections for many clients.
//!
//! A claim occupies a server connection only while it holds the lock, and needs no second one for
//! an uncontended fencing token. Otherwise waiters, or claims that each wait for a second
//! connection, could fill the pool and block each other until they time out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockkit_core::support::jitter;
use lockkit_core::{Claim, Mode, Result};

use super::connection::{Session, SessionResponse};
use super::statements::LockTimeout;
use super::statements::for_update::{LockOwner, postgres};
use super::{AcquiredLock, SessionStrategy, read_fence};
use crate::server::error::{SqlError, malformed};
use crate::server::format::session::fence_args;

/// The mean poll interval while the key changes holders. Each client pauses only briefly to let
/// others acquire the key, so a slower waiter would starve.
const MIN_POLL: Duration = Duration::from_millis(10);

/// The mean poll interval once the key has had the same holder for a while.
const MAX_POLL: Duration = Duration::from_millis(200);

/// How often a waiter checks whether the key has changed holders.
const ADJUST_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum poll interval, as a multiple of the last poll's duration. It keeps many waiters from
/// overloading the server.
const POLL_SPACING: u32 = 8;

impl SessionStrategy {
    /// Commits a fencing token on the session that holds the lock, which unlocks the key, and locks
    /// it again in the same request. Pass a successful response to [`relocked`].
    ///
    /// # Cancel safety
    /// The request stays in flight on `session`.
    pub(super) async fn commit_and_relock(
        &self,
        session: &mut Session,
        claim: &Claim,
        acquired: &AcquiredLock,
    ) -> Result<SessionResponse, SqlError> {
        let reads = claim.mode == Mode::Shared;
        let args = fence_args(&claim.key, reads, acquired.mark, acquired.owner.server);
        let generate = self.statements.fence.with_literals(&args).0;
        session.send(postgres::relock(self.client.connector.table(), claim, &generate)).await
    }
}

/// Reads the response to [`SessionStrategy::commit_and_relock`].
///
/// The token is valid only if it is still the key's last one. Otherwise another client may have
/// held the key in between, with a higher token, and the claim needs a new one.
pub(super) fn relocked(response: &SessionResponse) -> Result<AcquiredLock> {
    let rows = &response.result.rows;
    let int =
        |row: usize, column| rows.get(row).map_or(Ok(0), |row| row.int(column)).map_err(malformed);
    let token = int(0, 0)?;
    let last_token = int(2, 0)?;
    let fence = (token == last_token).then(|| read_fence(token)).transpose()?;
    let owner = LockOwner::read(rows.get(1))?;
    Ok(AcquiredLock { sent: response.sent, fence, mark: int(1, 0)?, owner })
}

/// Waits for a lock by polling.
#[derive(Debug)]
pub(super) struct Poller {
    interval: Duration,
    last_token: i64,
    adjusted_at: Instant,
}

impl Poller {
    pub(super) fn new() -> Self {
        Self { interval: MIN_POLL, last_token: 0, adjusted_at: Instant::now() }
    }

    /// Polls until the lock is acquired, `slice` has elapsed, or `stopped` is set.
    pub(super) async fn poll(
        &mut self,
        strategy: &SessionStrategy,
        session: &mut Session,
        claim: &Claim,
        slice: Duration,
        stopped: &AtomicBool,
    ) -> Result<Option<AcquiredLock>> {
        let table = strategy.client.connector.table();
        let end = Instant::now() + slice;
        while Instant::now() < end && !stopped.load(Ordering::Acquire) {
            let start = Instant::now();
            if let Some(acquired) = strategy.acquire(session, claim, LockTimeout::NoWait).await? {
                return Ok(Some(acquired));
            }
            let min = start.elapsed() * POLL_SPACING;
            if self.adjusted_at.elapsed() >= ADJUST_INTERVAL
                // The next poll reports any error.
                && let Ok(response) = session.send(postgres::last_token(table, &claim.key)).await
            {
                self.adjust(response.result.number());
            }
            let next = Instant::now() + jitter(self.interval.max(min));
            tokio::time::sleep_until(next.min(end).into()).await;
        }
        Ok(None)
    }

    fn adjust(&mut self, last_token: i64) {
        let changed = std::mem::replace(&mut self.last_token, last_token) != last_token;
        self.interval = if changed { MIN_POLL } else { (self.interval * 2).min(MAX_POLL) };
        self.adjusted_at = Instant::now();
    }
}
