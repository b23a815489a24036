//! A connection that is opened on first use and replaced when it fails or stops responding.
//!
//! The `redis` crate's `ConnectionManager` keeps an unresponsive connection and cannot be forced to
//! reconnect after a failover.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::BootInstant;
use lockkit_core::support::{Backoff, ConnectionSlot, Mutex, Outcome};
use lockkit_core::url::Address;
use redis::aio::MultiplexedConnection;
use redis::{Pipeline, RedisResult, Value};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::connector::{Connector, OpenConnection, Peer};
use super::proxy;
use super::replica_wait::SharedWait;
use super::request::{Response, command};
use super::stale::Liveness;
use crate::error::{BackendError, BackendErrorExt, Code, driver_error};

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(10);
const MAX_RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// A multiplexed connection to one server that reconnects on demand.
#[derive(Debug)]
pub(crate) struct ManagedConnection {
    address: Address,
    connector: Arc<Connector>,
    peer: Peer,
    /// The runtime that drives the connection. `None` selects the background runtime.
    runtime: Option<Handle>,
    pub(super) liveness: Liveness,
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
        let (liveness, shared_wait, slot) = Default::default();
        Arc::new(Self { address, connector, peer, runtime, liveness, shared_wait, slot, backoff })
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    /// Sends `pipeline`, and returns one reply per command, which may be an error reply. Reconnects
    /// once if the connection was closed while idle.
    ///
    /// Requests are usually cancelled because they time out. Cancelling one therefore discards the
    /// connection as unresponsive.
    pub(super) async fn round_trip(
        self: &Arc<Self>,
        pipeline: &Pipeline,
    ) -> Result<Response, BackendError> {
        let (mut may_reconnect, mut sent_twice) = (true, false);
        loop {
            let ((mut open, generation), keep_until) = match self.slot.current() {
                Some(current) => (current, None),
                None => {
                    let start = Instant::now();
                    let opened = Box::pin(self.connect()).await;
                    let opened = opened.map_err(|error| error.in_doubt_if(sent_twice))?;
                    (opened, Some(Instant::now() + start.elapsed()))
                }
            };
            let mut discard =
                DiscardOnDrop { connection: self, generation, keep_until, armed: true };
            let was_closed = open.is_closed();
            let mut polls = 0_u32;
            let mut request = pin!(send_pipeline(&mut open.multiplexed, pipeline));
            let result = poll_fn(|cx| {
                polls = polls.saturating_add(1);
                request.as_mut().poll(cx)
            });
            let error = match result.await {
                Ok(values) => {
                    discard.armed = false;
                    return Ok(Response { values, sent_twice });
                }
                Err(error) => driver_error(&self.address, error),
            };
            discard.keep_until = None;
            match was_closed {
                Some(true) if may_reconnect => {}
                Some(true) => {
                    return Err(error.with_outcome(Outcome::NotSent).in_doubt_if(sent_twice));
                }
                // A failure on the first poll almost always means that the connection was already
                // closed, but it may also have failed just after the write.
                _ if may_reconnect && polls == 1 => sent_twice = true,
                _ => return Err(error),
            }
            may_reconnect = false;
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
                self.liveness.confirm();
                self.backoff.lock().0.reset();
                return Ok(open);
            }
            Err(error) if self.generation() == 0 => proxy::explain(&self.address, error).await,
            Err(error) => error,
        };
        let (backoff, not_before) = &mut *self.backoff.lock();
        *not_before = Instant::now() + backoff.next_delay();
        Err(error.with_outcome(Outcome::NotSent))
    }

    /// Whether the connection is open, but has not been confirmed to work recently.
    pub(super) fn is_idle(&self, now: BootInstant) -> bool {
        self.liveness.is_idle(now) && self.slot.is_open_and(|_, _| true)
    }

    /// Whether a request can be sent without connecting first.
    pub(super) fn is_open(&self) -> bool {
        self.slot.is_open_and(|open, _| open.is_closed() != Some(true))
    }

    /// Whether the server sends any reply to a script on a temporary connection. A `PING` would
    /// also get a reply while the server pauses writes, as it does during a failover.
    pub(super) async fn responds_on_new_connection(&self) -> bool {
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
    let only = pipeline.cmd_iter().next().filter(|_| pipeline.len() == 1);
    match only {
        Some(command) => Ok(vec![connection.send_packed_command(command).await?]),
        None => connection.send_packed_commands(pipeline, 0, pipeline.len()).await,
    }
}

/// Discards the connection if a request fails or is cancelled before its response arrives.
struct DiscardOnDrop<'a> {
    connection: &'a ManagedConnection,
    generation: u64,
    /// A request that is cancelled before this time has spent most of its timeout on connecting,
    /// so the new connection is not to blame.
    keep_until: Option<Instant>,
    armed: bool,
}

impl Drop for DiscardOnDrop<'_> {
    fn drop(&mut self) {
        if self.armed && self.keep_until.is_none_or(|until| Instant::now() >= until) {
            self.connection.slot.discard_if(|_, generation| generation == self.generation);
        }
    }
}

#[cfg(test)]
mod tests {
    use conformance_tests::servers::Redis;

    use super::super::request::pipeline;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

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
        connection.round_trip(&pipeline([command(&[b"QUIT"])])).await.unwrap();
        let start = Instant::now();
        while open.is_closed() != Some(true) {
            assert!(start.elapsed() < TIMEOUT, "the connection stayed open");
            sleep(Duration::from_millis(1)).await;
        }
        let response = connection.round_trip(&pipeline([command(&[b"PING"])])).await.unwrap();
        assert_eq!((response.sent_twice, connection.generation()), (false, 2));
    }

    #[tokio::test]
    async fn an_interrupted_request_is_in_doubt_and_is_not_resent() {
        let server = Redis::start().unwrap();
        let connection = connection(&server);
        let commands = pipeline([command(&[b"QUIT"]), command(&[b"PING"])]);
        let error = connection.round_trip(&commands).await.unwrap_err();
        assert_eq!((error.outcome, connection.generation()), (Outcome::Unknown, 1));
    }
}
