//! Keeps a row that another transaction has locked from occupying more than one connection.
//!
//! **While the writes to a row make no progress, the next one is not sent.** The rule covers every
//! write until the server has answered it, even if its caller was cancelled. A row is
//!
//! - *stalled* if its writes have had no response for several times the usual latency. That may also be due
//!   to their connections, so it delays another write only for as long as that one would itself wait before
//!   trying another connection.
//! - *locked* from when the server has aborted such a wait until a write gets through. Its writes are then
//!   sent one at a time. While that one is stalled, the others fail at once, because a growing number of slow
//!   requests would look like an overload of the store. Only renewals wait, to go first when the row is free.
//!
//! Otherwise the writes to a row are concurrent, so that a popular key is not limited to one per round
//! trip. Those that were sent before the row stalled end within [`LOCK_WAIT_TIMEOUT`].

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{Deadline, Priority};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::server::driver::connection::QueryResult;
use crate::server::error::{SqlError, SqlErrorExt};
use crate::server::format::dialect::{LOCK_WAIT_TIMEOUT, MAX_ROW_WAIT};

/// A row stalls after this many times the usual latency of a write, and not before [`MIN_STALL`].
const STALL_FACTOR: u32 = 4;
const MIN_STALL: Duration = Duration::from_millis(10);

/// The number of writes over which their latency is smoothed.
const LATENCY_WINDOW: u32 = 8;

/// How long a row counts as locked without new evidence.
const MEMORY: Duration = Duration::from_secs(60);

/// The hash of a key. Two keys with the same hash would only wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct RowId(u64);

/// The rows that one client is writing, or has found locked.
#[derive(Default)]
pub(crate) struct LockedRows {
    hasher: RandomState,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    rows: HashMap<RowId, Row>,
    /// The usual latency of a write, once one has succeeded.
    latency: Option<Duration>,
    writes_sent: u64,
}

struct Row {
    /// The numbers of the unanswered writes that may be waiting for the row.
    in_flight: BTreeSet<u64>,
    last_sent: Instant,
    /// When a write last got through, or the first of those in flight was sent.
    last_progress: Instant,
    /// When the server last aborted a wait for the row, unless a write has got through since.
    last_timeout: Option<Instant>,
    /// Dropping a sender wakes its waiter.
    waiters: Vec<oneshot::Sender<()>>,
}

/// What a write must do next.
enum Step {
    Send,
    /// Wait until that time, or until the row changes.
    Wait(Instant, oneshot::Receiver<()>),
    Fail,
}

/// A write that the server has not answered yet.
pub(crate) struct RowWrite {
    state: Arc<Mutex<State>>,
    id: RowId,
    number: u64,
    sent: Instant,
    /// See [`LockedRows::begin`].
    is_grant: bool,
    evidence: Evidence,
}

/// What the response to a write shows about its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    None,
    GotThrough,
    Aborted,
}

impl LockedRows {
    pub(crate) fn id(&self, key: &[u8]) -> RowId {
        RowId(self.hasher.hash_one(key))
    }

    /// Whether the row of `key` is known to be locked. Its claims then stay out of batches.
    pub(crate) fn is_locked(&self, key: &[u8]) -> bool {
        let id = self.id(key);
        self.state.lock().rows.get(&id).is_some_and(|row| row.is_locked(Instant::now()))
    }

    /// Waits until a write to the row may be sent. Returns `false` if it must fail instead.
    ///
    /// It reserves nothing, because a write that then waits for a connection would hold up more urgent ones.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(crate) async fn wait(&self, id: RowId, deadline: Deadline) -> bool {
        loop {
            let (until, changed) = match self.next_step(id, deadline) {
                Step::Send => return true,
                Step::Wait(until, changed) => (until, changed),
                Step::Fail => return false,
            };
            // The reserve lets the caller report the cause.
            let limit = deadline.with_reserve();
            if timeout_at(until.min(limit.end()), changed).await.is_err() && limit.end() < until {
                return false;
            }
        }
    }

    fn next_step(&self, id: RowId, deadline: Deadline) -> Step {
        let mut state = self.state.lock();
        let stall = state.stall();
        let Some(row) = state.rows.get_mut(&id) else { return Step::Send };
        let now = Instant::now();
        let Some(mut until) = row.blocked_until(now, stall, deadline) else { return Step::Send };
        if row.is_locked(now) && deadline.priority() != Priority::Renewal {
            until = row.last_sent + stall;
            if now >= until {
                return Step::Fail;
            }
        }
        let (waiter, changed) = oneshot::channel();
        row.waiters.push(waiter);
        Step::Wait(until, changed)
    }

    /// Registers a write that is sent now, or returns `None` if it must [wait](Self::wait) again.
    ///
    /// A write that `is_grant` locks its row even if it changes nothing. In PostgreSQL, another one may not.
    pub(crate) fn begin(&self, id: RowId, is_grant: bool, deadline: Deadline) -> Option<RowWrite> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let stall = state.stall();
        state.writes_sent += 1;
        let number = state.writes_sent;
        let row = state.rows.entry(id).or_insert_with(|| Row::new(now));
        if row.blocked_until(now, stall, deadline).is_some() {
            return None;
        }
        if row.in_flight.is_empty() {
            row.last_progress = now;
        }
        row.in_flight.insert(number);
        row.last_sent = now;
        let state = Arc::clone(&self.state);
        Some(RowWrite { state, id, number, sent: now, is_grant, evidence: Evidence::None })
    }
}

impl State {
    /// After how long without progress a row is stalled.
    fn stall(&self) -> Duration {
        self.latency
            .map_or(LOCK_WAIT_TIMEOUT / 2, |latency| (latency * STALL_FACTOR).max(MIN_STALL))
    }

    fn finish(&mut self, write: &RowWrite) {
        let now = Instant::now();
        let elapsed = now - write.sent;
        // A deadlock or a serialization failure usually comes sooner, and shows no lasting lock.
        let has_waited = elapsed >= self.stall().min(LOCK_WAIT_TIMEOUT / 2);
        let Entry::Occupied(mut entry) = self.rows.entry(write.id) else { return };
        let row = entry.get_mut();
        let was_locked = row.is_locked(now);
        row.in_flight.remove(&write.number);
        row.waiters.clear();
        match write.evidence {
            Evidence::GotThrough => {
                // An earlier write that is still unanswered has a dead connection, or is about to end.
                row.in_flight = row.in_flight.split_off(&write.number);
                row.last_progress = now;
                row.last_timeout = None;
                if !was_locked {
                    let usual = self.latency.unwrap_or(elapsed);
                    self.latency = Some((usual * (LATENCY_WINDOW - 1) + elapsed) / LATENCY_WINDOW);
                }
            }
            Evidence::Aborted if has_waited => row.last_timeout = Some(now),
            Evidence::Aborted | Evidence::None => {}
        }

        let is_locked = row.is_locked(now);
        if row.in_flight.is_empty() && !is_locked {
            entry.remove();
        }
        if is_locked && !was_locked {
            self.rows.retain(|_, row| !row.in_flight.is_empty() || row.is_locked(now));
        }
    }
}

impl Row {
    fn new(now: Instant) -> Self {
        Self {
            in_flight: BTreeSet::new(),
            last_sent: now,
            last_progress: now,
            last_timeout: None,
            waiters: Vec::new(),
        }
    }

    fn is_locked(&self, now: Instant) -> bool {
        self.last_timeout.is_some_and(|timeout| now - timeout < MEMORY)
    }

    /// Until when the writes in flight hold back that of an operation with this `deadline`.
    fn blocked_until(&self, now: Instant, stall: Duration, deadline: Deadline) -> Option<Instant> {
        if self.in_flight.is_empty() {
            return None;
        }
        let until = if self.is_locked(now) {
            self.last_sent + MAX_ROW_WAIT + stall
        } else if now - self.last_progress >= stall {
            let hedge = deadline.end() - deadline.timeout().saturating_sub(deadline.hedge_delay());
            hedge.min(self.last_progress + deadline.op_timeout())
        } else {
            return None;
        };
        (now < until).then_some(until)
    }
}

impl RowWrite {
    /// Ends the write with the server's response.
    pub(crate) fn finish(mut self, response: &Result<QueryResult, SqlError>) {
        self.evidence = match response {
            Ok(result) if self.is_grant || result.affected > 0 => Evidence::GotThrough,
            Err(error) if error.is_transient() => Evidence::Aborted,
            _ => Evidence::None,
        };
    }
}

impl Drop for RowWrite {
    fn drop(&mut self) {
        self.state.lock().finish(self);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::server::error::Code;

    const KEY: &[u8] = b"key";
    const OP_TIMEOUT: Duration = Duration::from_secs(2);
    const LATENCY: Duration = Duration::from_millis(100);

    fn try_deadline() -> Deadline {
        Deadline::new(OP_TIMEOUT, OP_TIMEOUT)
    }

    fn begin(rows: &LockedRows, key: &[u8]) -> Option<RowWrite> {
        rows.begin(rows.id(key), true, try_deadline())
    }

    async fn after_one_write() -> LockedRows {
        let rows = LockedRows::default();
        let write = begin(&rows, KEY).unwrap();
        advance(LATENCY).await;
        write.finish(&Ok(QueryResult::default()));
        rows
    }

    async fn abort_after(rows: &LockedRows, wait: Duration) {
        let write = begin(rows, KEY).unwrap();
        advance(wait).await;
        write.finish(&Err(SqlError::rejected("aborted").with_code(Code::Conflict)));
    }

    #[tokio::test(start_paused = true)]
    async fn writes_are_concurrent_while_their_row_makes_progress() {
        let rows = after_one_write().await;
        let _unanswered = begin(&rows, KEY).unwrap();
        for _ in 0..20 {
            let writes = [(); 5].map(|()| begin(&rows, KEY).unwrap());
            advance(LATENCY).await;
            for write in writes {
                write.finish(&Ok(QueryResult::default()));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_another_has_passed_delays_no_later_one() {
        let rows = after_one_write().await;
        let _unanswered = begin(&rows, KEY).unwrap();
        for _ in 0..3 {
            let write = begin(&rows, KEY).expect("a dead connection held back a write");
            advance(LATENCY).await;
            write.finish(&Ok(QueryResult::default()));
            advance(LATENCY * STALL_FACTOR).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_row_leaves_a_write_half_of_its_time() {
        let rows = after_one_write().await;
        let _unanswered = begin(&rows, KEY).unwrap();
        advance(LATENCY * STALL_FACTOR).await;
        assert!(begin(&rows, KEY).is_none() && begin(&rows, b"other").is_some());

        let deadline = try_deadline();
        assert!(rows.wait(rows.id(KEY), deadline).await);
        assert_eq!(deadline.remaining(), OP_TIMEOUT / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_locked_row_has_one_write_until_one_gets_through() {
        let rows = after_one_write().await;
        abort_after(&rows, LOCK_WAIT_TIMEOUT).await;
        let release = rows.begin(rows.id(KEY), false, try_deadline()).unwrap();
        release.finish(&Ok(QueryResult::default()));
        assert!(rows.is_locked(KEY), "a release that matches no row has not waited for it");

        let only = begin(&rows, KEY).unwrap();
        let deadline = try_deadline();
        assert!(!rows.wait(rows.id(KEY), deadline).await);
        assert_eq!(deadline.remaining(), OP_TIMEOUT - LATENCY * STALL_FACTOR);
        only.finish(&Ok(QueryResult::default()));
        assert!(rows.state.lock().rows.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_connection_does_not_block_a_locked_row_for_ever() {
        let rows = after_one_write().await;
        abort_after(&rows, LOCK_WAIT_TIMEOUT).await;
        let _unanswered = begin(&rows, KEY).unwrap();
        let renewal = Deadline::new(MAX_ROW_WAIT * 2, OP_TIMEOUT).with_priority(Priority::Renewal);
        assert!(rows.wait(rows.id(KEY), renewal).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_prompt_conflict_shows_no_lock() {
        let rows = after_one_write().await;
        abort_after(&rows, LATENCY).await;
        assert!(rows.state.lock().rows.is_empty());
    }
}
