//! A connection that is opened on first use, and replaced when it fails or proves dead.
//!
//! The `redis` crate's `ConnectionManager` keeps an unresponsive connection and cannot be forced to
//! reconnect after a failover.
//!
//! A NAT gateway or firewall can forget a connection and then silently drop its traffic, which looks
//! like a slow server. If a request is overdue, a probe on a second connection distinguishes them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use lockkit_core::support::{Backoff, ConnectionSlot, Mutex, Outcome};
use lockkit_core::url::Address;
use lockkit_core::{BootInstant, Deadline, until_handed_off};
use redis::aio::MultiplexedConnection;
use redis::{Pipeline, RedisResult, Value};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::connector::{ConnectionState, Connector, OpenConnection, Peer};
use super::replica_wait::SharedWait;
use super::request::{Response, command};
use super::{proxy, task};
use crate::error::{BackendError, BackendErrorExt, Code, driver_error};

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(10);
const MAX_RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// A connection is idle after this time without a response.
const IDLE_AFTER: Duration = Duration::from_millis(900);

/// When a request may be sent, and when it is overdue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseLimits {
    pub(super) deadline: Deadline,
    /// How long the server may hold the response back on purpose.
    pub(super) blocks_for: Duration,
    /// Whether the request fails with [`Code::ClosedGate`] unless the connection may carry attempts.
    pub(super) is_gated: bool,
}

impl From<Deadline> for ResponseLimits {
    fn from(deadline: Deadline) -> Self {
        Self { deadline, blocks_for: Duration::ZERO, is_gated: false }
    }
}

/// A multiplexed connection to one server that reconnects on demand.
pub(crate) struct ManagedConnection {
    address: Address,
    connector: Arc<Connector>,
    peer: Peer,
    /// The runtime that drives the connection. `None` selects the background runtime.
    runtime: Option<Handle>,
    pub(super) shared_wait: SharedWait,
    slot: ConnectionSlot<OpenConnection, BackendError>,
    /// The delays between failed connection attempts, and the earliest time for the next attempt.
    backoff: Mutex<(Backoff, Instant)>,
}

/// A connection and its generation. An error always has [`Outcome::NotSent`].
type ConnectResult = Result<(OpenConnection, u64), BackendError>;

impl ManagedConnection {
    pub(super) fn new(
        address: Address,
        connector: Arc<Connector>,
        peer: Peer,
        runtime: Option<Handle>,
    ) -> Arc<Self> {
        let backoff = Backoff::exponential(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
        let backoff = Mutex::new((backoff, Instant::now()));
        let shared_wait = Default::default();
        let slot = Default::default();
        Arc::new(Self { address, connector, peer, runtime, shared_wait, slot, backoff })
    }

    /// Sends `pipeline`, and returns one reply per command, which may be an error reply. Reconnects
    /// once if the connection was closed while idle.
    ///
    /// The caller enforces the deadline. Cancelling a request keeps the connection, because the
    /// server may only be slow. If it proves dead, the error has [`Code::StaleConnection`].
    pub(super) async fn round_trip(
        self: &Arc<Self>,
        pipeline: &Pipeline,
        limits: ResponseLimits,
    ) -> Result<Response, BackendError> {
        let mut may_reconnect = true;
        let mut sent_twice = false;
        loop {
            let opened = self.get().await;
            let (mut open, generation) = opened.map_err(|error| error.in_doubt_if(sent_twice))?;
            let OpenConnection { multiplexed, state } = &mut open;
            if limits.is_gated && !state.gate.is_open() {
                let text = format!("the connection to {} was replaced", self.address);
                let error = BackendError::not_sent(text).with_code(Code::ClosedGate);
                return Err(error.in_doubt_if(sent_twice));
            }
            let was_closed = state.is_closed();
            let was_idle = BootInstant::now().since(state.liveness.confirmed_at()) >= IDLE_AFTER;
            let unanswered = SuspectOnDrop(Some(state));
            let mut polls = 0_u32;
            let mut request = pin!(send_pipeline(multiplexed, pipeline));
            let mut request = poll_fn(|cx| {
                polls = polls.saturating_add(1);
                request.as_mut().poll(cx)
            });
            // Most requests complete in the caller's task, and then need no timer.
            let result = match until_handed_off(&mut request).await {
                Some(result) => Some(result),
                None => Box::pin(self.unless_dead(state, was_idle, limits, request)).await,
            };
            let mut error = match result {
                Some(Ok(values)) => {
                    unanswered.answered();
                    return Ok(Response { values, sent_twice });
                }
                Some(Err(error)) => driver_error(&self.address, error),
                None => BackendError::unknown(format!(
                    "a connection to {} stopped responding, although the server responds on a new \
                     connection",
                    self.address
                ))
                .with_code(Code::StaleConnection),
            };
            self.discard_failed(generation, was_closed == Some(true));
            if was_idle && error.is_in_doubt() {
                error = error.with_code(Code::StaleConnection);
            }
            match was_closed {
                Some(true) if may_reconnect => {}
                Some(true) => {
                    return Err(error.with_outcome(Outcome::NotSent).in_doubt_if(sent_twice));
                }
                // The driver fails at once if the connection was already closed, but it may also
                // have failed just after the write.
                _ if may_reconnect && polls == 1 => sent_twice = true,
                _ => return Err(error),
            }
            may_reconnect = false;
        }
    }

    /// The server may have restarted, so holders verify their claims, unless the end of the connection
    /// `was_reported` before.
    fn discard_failed(&self, generation: u64, was_reported: bool) {
        let mut is_first = false;
        self.slot.discard_if(|_, current| {
            is_first = current == generation;
            is_first
        });
        if is_first && !was_reported && self.peer != Peer::Sentinel {
            self.connector.core().verify_claims();
        }
    }

    /// Awaits `request`, or returns `None` if its connection proves dead.
    async fn unless_dead<T>(
        &self,
        state: &ConnectionState,
        was_idle: bool,
        ResponseLimits { deadline, blocks_for, .. }: ResponseLimits,
        request: impl Future<Output = T>,
    ) -> Option<T> {
        let is_doubtful = was_idle || state.is_suspect.load(Ordering::Relaxed);
        let delay = if is_doubtful { deadline.short_delay() } else { deadline.hedge_delay() };
        let probe = || self.responds_on_new_connection();
        tokio::select! {
            biased;
            result = request => Some(result),
            () = state.liveness.found_dead(delay + blocks_for, deadline.op_timeout(), probe) => None,
        }
    }

    /// Returns the open connection, connecting if necessary.
    pub(crate) async fn get(self: &Arc<Self>) -> ConnectResult {
        match self.slot.current() {
            Some(current) => Ok(current),
            // Boxed to keep the future small when the connection is already open.
            None => Box::pin(self.connect()).await,
        }
    }

    /// Like [`get`](Self::get), but replaces a connection that the server has closed.
    pub(super) async fn get_running(self: &Arc<Self>) -> ConnectResult {
        self.slot.discard_if(|open, _| open.state.is_closed() == Some(true));
        self.get().await
    }

    /// Opens the connection in the background, so that its end shows when the server has stopped.
    pub(super) fn start_watching(self: &Arc<Self>) {
        let this = Arc::clone(self);
        task::spawn(async move {
            let _ = this.get_running().await;
        });
    }

    /// The number of connections that have been opened.
    pub(super) fn generation(&self) -> u64 {
        self.slot.generation()
    }

    /// Starts a connection attempt, or joins the one in progress.
    async fn connect(self: &Arc<Self>) -> ConnectResult {
        // Requests are always polled in the context of the background runtime.
        let result = self.slot.connect(self.runtime.as_ref(), Arc::clone(self).open()).await;
        result.ok_or_else(|| {
            BackendError::not_sent("cannot connect: the caller's runtime has shut down")
                .with_code(Code::RuntimeShutDown)
        })?
    }

    async fn open(self: Arc<Self>) -> Result<OpenConnection, BackendError> {
        let delay = self.backoff.lock().1.duration_since(Instant::now());
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let error = match self.connector.connect(&self.address, self.peer).await {
            Ok(open) => {
                open.state.liveness.confirm();
                self.backoff.lock().0.reset();
                self.report_end_of(&open);
                return Ok(open);
            }
            Err(error) if self.generation() == 0 => proxy::explain(&self.address, error).await,
            Err(error) => error,
        };
        let (backoff, not_before) = &mut *self.backoff.lock();
        *not_before = Instant::now() + backoff.next_delay();
        Err(error.with_outcome(Outcome::NotSent))
    }

    fn report_end_of(self: &Arc<Self>, open: &OpenConnection) {
        if self.peer == Peer::Sentinel {
            return;
        }
        self.connector.verify_claims_after(open);
        if self.runtime.is_none() {
            let this = Arc::downgrade(self);
            let on_end = move || this.upgrade().iter().for_each(|this| this.disconnect());
            self.connector.witness_end_of(open, &self.address, on_end);
        }
    }

    /// Whether the connection is open, but has not been confirmed to work recently.
    pub(super) fn is_idle(&self, now: BootInstant) -> bool {
        self.is_silent_since(now - IDLE_AFTER)
    }

    /// Whether the connection is open, but has had no response since `time`.
    pub(super) fn is_silent_since(&self, time: BootInstant) -> bool {
        self.slot.is_open_and(|open, _| open.state.liveness.confirmed_at() < time)
    }

    /// Whether a request has timed out since the last response.
    pub(super) fn is_suspect(&self) -> bool {
        self.slot.is_open_and(|open, _| open.state.is_suspect.load(Ordering::Relaxed))
    }

    /// Whether a request can be sent without connecting first.
    pub(super) fn is_open(&self) -> bool {
        self.slot.is_open_and(|open, _| open.state.is_closed() != Some(true))
    }

    /// Whether the server sends any reply to a script on a temporary connection. A `PING` would
    /// also get a reply while the server pauses writes, as it does during a failover.
    async fn responds_on_new_connection(&self) -> bool {
        let Ok(mut open) = self.connector.connect(&self.address, self.peer).await else {
            return false;
        };
        let probe = match self.peer {
            Peer::Server | Peer::Primary => command(&[b"EVAL", b"return 0", b"0"]),
            Peer::Sentinel => command(&[b"PING"]),
        };
        open.multiplexed.send_packed_command(&probe).await.is_ok()
    }

    /// Makes the next request reconnect. In-flight requests finish on the old connection.
    pub(super) fn disconnect(&self) {
        self.slot.discard_if(|_, _| true);
    }
}

/// Sends a single command on its own, because the driver reports every read error of a pipeline as
/// "broken pipe".
async fn send_pipeline(
    connection: &mut MultiplexedConnection,
    pipeline: &Pipeline,
) -> RedisResult<Vec<Value>> {
    let first = pipeline.cmd_iter().next();
    match first {
        Some(only) if pipeline.len() == 1 => Ok(vec![connection.send_packed_command(only).await?]),
        _ => connection.send_packed_commands(pipeline, 0, pipeline.len()).await,
    }
}

/// Marks the connection as suspect if a request is cancelled before its response arrives.
struct SuspectOnDrop<'a>(Option<&'a ConnectionState>);

impl SuspectOnDrop<'_> {
    fn answered(mut self) {
        let Some(state) = self.0.take() else { return };
        state.liveness.confirm();
        // Read first, so that threads do not contend for the cache line.
        if state.is_suspect.load(Ordering::Relaxed) {
            state.is_suspect.store(false, Ordering::Relaxed);
        }
    }
}

impl Drop for SuspectOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(state) = self.0 {
            state.is_suspect.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use conformance_tests::servers::Redis;

    use super::super::request::pipeline;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn limits() -> ResponseLimits {
        Deadline::new(TIMEOUT, TIMEOUT).into()
    }

    fn connection(server: &Redis) -> Arc<ManagedConnection> {
        let address = Address { host: "127.0.0.1".to_owned(), port: server.port() };
        let connector = Connector::for_tests(TIMEOUT);
        ManagedConnection::new(address, Arc::new(connector), Peer::Server, None)
    }

    #[tokio::test]
    async fn a_connection_closed_while_idle_is_replaced_without_sending_twice() {
        let server = Redis::start().unwrap();
        let connection = connection(&server);
        let (open, _) = connection.get().await.unwrap();
        connection.round_trip(&pipeline([command(&[b"QUIT"])]), limits()).await.unwrap();
        let start = Instant::now();
        while open.state.is_closed() != Some(true) {
            assert!(start.elapsed() < TIMEOUT, "the connection stayed open");
            sleep(Duration::from_millis(1)).await;
        }
        let response =
            connection.round_trip(&pipeline([command(&[b"PING"])]), limits()).await.unwrap();
        assert_eq!((response.sent_twice, connection.generation()), (false, 2));
    }

    #[tokio::test]
    async fn an_interrupted_request_is_in_doubt_and_is_not_resent() {
        let server = Redis::start().unwrap();
        let connection = connection(&server);
        let commands = pipeline([command(&[b"QUIT"]), command(&[b"PING"])]);
        let error = connection.round_trip(&commands, limits()).await.unwrap_err();
        assert_eq!((error.outcome, connection.generation()), (Outcome::Unknown, 1));
    }
}
