//! Chooses the server among the hosts of a URL.
//!
//! Hosts are tried in order, starting with the current one, or after it if it has since refused a
//! write. The next attempt starts when the previous one fails, or after a delay while that one
//! continues. An unresponsive host therefore cannot use up a request's time, and a slow one has all
//! of `connect_timeout`.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use lockkit_core::Core;
use tokio::time::{Instant, timeout_at};

use super::candidate::Candidate;
use crate::server::config::DriverOptions;
use crate::server::driver::connection::Connection;
use crate::server::driver::refusal::Refusals;
use crate::server::error::{SqlError, SqlErrorExt, read_only};

/// The minimum time before a host is passed over, however short `op_timeout` is.
const MIN_DELAY: Duration = Duration::from_millis(250);

/// The interval at which failed hosts are tried again while another host is unresponsive.
const REPEAT_DELAY: Duration = Duration::from_secs(1);

/// The default `connect_timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

type Opened = Result<Box<Connection>, SqlError>;

#[derive(Debug)]
pub(super) struct Hosts {
    candidates: Vec<Candidate>,
    /// The index of the candidate to try first, normally the last one that accepted a connection.
    current: AtomicUsize,
    /// For each candidate, whether it has refused a write since it last accepted a connection.
    refused: Vec<Arc<AtomicBool>>,
    /// Whether two hosts have been seen to accept writes at the same time.
    several_writable: AtomicBool,
    /// The `connect_timeout`.
    pub(super) timeout: Duration,
    /// Whether the user set `timeout`, which makes requests wait that long for a connection.
    is_timeout_explicit: bool,
    core: Core,
}

/// A connection attempt in progress.
struct Attempt {
    /// The host's position in the order of preference.
    rank: usize,
    future: Pin<Box<dyn Future<Output = Opened> + Send>>,
}

/// One search for a host that accepts writes.
struct Search {
    /// The index of the host with rank 0.
    first: usize,
    started: Instant,
    /// Ordered by rank.
    attempts: Vec<Attempt>,
}

impl Search {
    /// Waits for an attempt to end, and returns its rank. The lowest rank wins a tie.
    async fn next_result(&mut self) -> (usize, Opened) {
        poll_fn(|cx| {
            for position in 0..self.attempts.len() {
                if let Poll::Ready(opened) = self.attempts[position].future.as_mut().poll(cx) {
                    return Poll::Ready((self.attempts.remove(position).rank, opened));
                }
            }
            Poll::Pending
        })
        .await
    }

    fn cancel_after(&mut self, rank: usize) {
        self.attempts.retain(|attempt| attempt.rank < rank);
    }
}

impl Hosts {
    pub(super) fn new(candidates: Vec<Candidate>, timeout: Option<Duration>, core: Core) -> Self {
        let current = AtomicUsize::new(0);
        let several_writable = AtomicBool::new(false);
        let is_timeout_explicit = timeout.is_some();
        let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
        let refused = candidates.iter().map(|_| Arc::default()).collect();
        Self { candidates, current, refused, several_writable, timeout, is_timeout_explicit, core }
    }

    /// The `connect_timeout`, if the user set it.
    pub(super) fn explicit_timeout(&self) -> Option<Duration> {
        self.is_timeout_explicit.then_some(self.timeout)
    }

    pub(super) fn candidates(&self) -> &[Candidate] {
        &self.candidates
    }

    pub(super) fn current(&self) -> Option<&Candidate> {
        self.candidates.get(self.current.load(Ordering::Relaxed))
    }

    /// Whether `conn` leads to another server than the current one, although both may respond.
    /// Using it would split the client's locks between them, or read outdated ones.
    pub(super) fn is_superseded(&self, conn: &Connection) -> bool {
        let must_be_current =
            self.several_writable.load(Ordering::Relaxed) || conn.refusals.is_host_passed_over();
        self.current().is_some_and(|current| {
            current.has_moved_from(&conn.address)
                || must_be_current && self.candidates.len() > 1 && current.name != conn.address
        })
    }

    /// Returns the first connection that `handshake` opens. It receives a host's address and
    /// options, and must fail if the host does not accept writes. `on_several_writable` is called
    /// when a host that was passed over as slow first turns out to accept writes too.
    pub(super) async fn connect<F: Future<Output = Opened> + Send + 'static>(
        self: &Arc<Self>,
        handshake: impl Fn(Arc<str>, DriverOptions) -> F + Clone + Send + 'static,
        on_several_writable: impl FnOnce() + Send + 'static,
    ) -> Opened {
        let no_server = || SqlError::configuration("cannot connect: no server is configured");
        let current = self.current.load(Ordering::Relaxed);
        let had_refused: Vec<_> = self.refused.iter().map(|r| r.load(Ordering::Relaxed)).collect();
        let refused = *had_refused.get(current).ok_or_else(no_server)?;
        let first = (current + usize::from(refused)) % self.candidates.len();
        // The wait for credentials must not count against the first host.
        let (address, options) = self.candidates[first].options(&self.core, self.timeout).await?;
        let future = Box::pin(handshake(address, options));
        let attempts = vec![Attempt { rank: 0, future }];
        let mut search = Search { first, started: Instant::now(), attempts };
        // The ranks that have not been tried, followed by those that have failed. A standby may be
        // promoted while an unresponsive host keeps the search running.
        let mut queue: VecDeque<usize> = (1..self.candidates.len()).collect();
        let mut newest = 0;
        let mut due = search.started + self.delay();
        let mut last_error = None;
        let mut final_error = None;
        while !search.attempts.is_empty() {
            let has_untried = newest + 1 < self.candidates.len();
            let may_repeat = !queue.is_empty() && due < search.started + self.timeout;
            let result = if final_error.is_none() && (has_untried || may_repeat) {
                timeout_at(due, search.next_result()).await.ok()
            } else {
                Some(search.next_result().await)
            };
            let result = result.map(|(rank, opened)| {
                let index = self.index(&search, rank);
                (rank, opened.and_then(|conn| self.attach(conn, index, had_refused[index])))
            });
            match result {
                Some((rank, Ok(conn))) => {
                    self.select(search, rank, on_several_writable);
                    return Ok(conn);
                }
                // This server is down or read-only, but another one may be the primary.
                Some((rank, Err(error))) if error.is_retryable() && !error.is_transient() => {
                    last_error = Some(error);
                    queue.push_back(rank);
                    if final_error.is_some() || !has_untried || rank < newest {
                        continue;
                    }
                }
                // This server may be the primary, so only an earlier one can still be chosen.
                Some((rank, Err(error))) => {
                    final_error = Some(error);
                    search.cancel_after(rank);
                    continue;
                }
                None => {}
            }
            let Some(rank) = queue.pop_front() else { continue };
            let hosts = Arc::clone(self);
            let handshake = handshake.clone();
            let index = self.index(&search, rank);
            let future = Box::pin(async move {
                let candidate = &hosts.candidates[index];
                let (address, options) = candidate.options(&hosts.core, hosts.timeout).await?;
                handshake(address, options).await
            });
            let position = search.attempts.partition_point(|attempt| attempt.rank < rank);
            search.attempts.insert(position, Attempt { rank, future });
            newest = newest.max(rank);
            let has_untried = newest + 1 < self.candidates.len();
            due = Instant::now() + if has_untried { self.delay() } else { REPEAT_DELAY };
        }
        Err(final_error.or(last_error).unwrap_or_else(no_server))
    }

    /// Links a new connection to the host at `index`. Fails if that host has begun to refuse writes
    /// during the search, because selecting it would undo the move to another host.
    fn attach(&self, mut conn: Box<Connection>, index: usize, had_refused: bool) -> Opened {
        conn.refusals = Refusals::of(&self.refused[index]);
        if conn.refusals.is_host_passed_over() && !had_refused {
            return Err(read_only(&conn.address));
        }
        Ok(conn)
    }

    /// Makes the host with this `rank` the current one.
    fn select(
        self: &Arc<Self>,
        mut search: Search,
        rank: usize,
        on_several_writable: impl FnOnce() + Send + 'static,
    ) {
        let chosen = self.index(&search, rank);
        self.refused[chosen].store(false, Ordering::Relaxed);
        self.current.store(chosen, Ordering::Relaxed);
        search.cancel_after(rank);
        let Some(slow) = search.attempts.first() else { return };
        self.core.warn(format!(
            "{} did not respond in time, so the client uses {}; check that only one of them \
             accepts writes",
            self.candidates[self.index(&search, slow.rank)].name,
            self.candidates[chosen].name
        ));
        tokio::spawn(Arc::clone(self).check_slow_hosts(search, chosen, on_several_writable));
    }

    /// Completes the attempts on the hosts that were passed over, to see if one accepts writes.
    ///
    /// The client returns to a host that was only slightly late, because other clients will have
    /// chosen it. A host that was unresponsive for longer may be a primary that has been replaced.
    async fn check_slow_hosts(
        self: Arc<Self>,
        mut search: Search,
        chosen: usize,
        on_several_writable: impl FnOnce(),
    ) {
        while !search.attempts.is_empty() {
            let (rank, Ok(_)) = search.next_result().await else { continue };
            let limit = self.share(self.timeout).saturating_mul(saturating_u32(rank + 1));
            if search.started.elapsed() < limit {
                let slow = self.index(&search, rank);
                let order = Ordering::Relaxed;
                // The exchange fails if the client has moved to another host in the meantime.
                let _ = self.current.compare_exchange(chosen, slow, order, order);
            }
            if !self.several_writable.swap(true, Ordering::Relaxed) {
                on_several_writable();
            }
            return;
        }
    }

    /// How long an attempt runs before the next one starts. By default, the last host is reached
    /// within `op_timeout`.
    fn delay(&self) -> Duration {
        let share = self.share(self.timeout);
        if self.is_timeout_explicit || self.several_writable.load(Ordering::Relaxed) {
            return share;
        }
        self.share(self.core.op_timeout()).max(MIN_DELAY).min(share)
    }

    /// Divides `time` evenly among the hosts.
    fn share(&self, time: Duration) -> Duration {
        time / saturating_u32(self.candidates.len().max(1))
    }

    fn index(&self, search: &Search, rank: usize) -> usize {
        (search.first + rank) % self.candidates.len()
    }
}

fn saturating_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
