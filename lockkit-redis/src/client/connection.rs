//! A connection that is opened on first use and replaced when it fails or stops responding.
//!
//! The `redis` crate's `ConnectionManager` keeps an unresponsive connection and cannot be forced to
//! reconnect after a failover.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::BootInstant;
use lockkit_core::support::{Backoff, Mutex, Outcome};
use lockkit_core::url::Address;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Pipeline, RedisResult, Value};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::sleep;

use super::batch::Batcher;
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
    batcher: Batcher,
    pub(super) liveness: Liveness,
    pub(super) shared_wait: SharedWait,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    open: Option<OpenConnection>,
    /// Counts the opened connections, so that a failure on an old connection does not discard its
    /// replacement.
    generation: u64,
    connecting: Option<watch::Receiver<Option<ConnectResult>>>,
    backoff: Backoff,
    /// The earliest time for the next connection attempt.
    not_before: Option<Instant>,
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
        let state = Mutex::new(State {
            open: None,
            generation: 0,
            connecting: None,
            backoff,
            not_before: None,
        });
        let (batcher, liveness, shared_wait) = Default::default();
        Arc::new(Self { address, connector, peer, runtime, batcher, liveness, shared_wait, state })
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    /// Sends `commands` as a pipeline. Returns one reply per command, which may be an error reply.
    ///
    /// Requests are usually cancelled because they time out. Cancelling all requests of a pipeline
    /// therefore discards the connection as unresponsive.
    pub(super) async fn send(
        self: &Arc<Self>,
        commands: Vec<Cmd>,
    ) -> Result<Response, BackendError> {
        self.batcher.send(commands, |batch| Arc::clone(self).send_now(batch)).await
    }

    /// Sends `commands` without batching. Reconnects once if the connection was closed while idle.
    async fn send_now(self: Arc<Self>, commands: Vec<Cmd>) -> Result<Response, BackendError> {
        let mut pipeline = Pipeline::with_capacity(commands.len());
        for command in commands {
            pipeline.add_command(command);
        }
        let (mut may_reconnect, mut sent_twice) = (true, false);
        loop {
            let current = self.state.lock().current();
            let ((mut open, generation), keep_until) = match current {
                Some(current) => (current, None),
                None => {
                    let start = Instant::now();
                    let opened = Box::pin(self.connect()).await;
                    let opened = opened.map_err(|error| error.in_doubt_if(sent_twice))?;
                    (opened, Some(Instant::now() + start.elapsed()))
                }
            };
            let mut discard =
                DiscardOnDrop { connection: &self, generation, keep_until, armed: true };
            let was_closed = open.is_closed();
            let mut polls = 0_u32;
            let mut request = pin!(send_pipeline(&mut open.multiplexed, &pipeline));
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
        let current = self.state.lock().current();
        match current {
            Some(current) => Ok(current),
            // Boxed to keep the future small when the connection is already open.
            None => Box::pin(self.connect()).await,
        }
    }

    /// The number of connections that have been opened.
    pub(super) fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// Starts a connection attempt, or joins the one in progress.
    async fn connect(self: &Arc<Self>) -> ConnectResult {
        let (mut connecting, attempt) = {
            let mut state = self.state.lock();
            if let Some(current) = state.current() {
                return Ok(current);
            }
            match &state.connecting {
                Some(connecting) => (connecting.clone(), None),
                None => {
                    let (result, connecting) = watch::channel(None);
                    state.connecting = Some(connecting.clone());
                    let delay = state.not_before.map(|at| at.duration_since(Instant::now()));
                    let attempt =
                        ConnectAttempt { connection: Arc::clone(self), result, done: false };
                    (connecting, Some(attempt.run(delay.unwrap_or_default())))
                }
            }
        };
        // Spawn after unlocking `state`: a runtime that has shut down drops the `ConnectAttempt`
        // immediately, and its `Drop` locks `state`.
        if let Some(attempt) = attempt {
            match &self.runtime {
                Some(runtime) => drop(runtime.spawn(attempt)),
                // Requests are always polled in the context of the background runtime.
                None => drop(tokio::spawn(attempt)),
            }
        }
        let result = connecting.wait_for(Option::is_some).await.ok().and_then(|r| r.clone());
        result.ok_or_else(|| {
            BackendError::not_sent("cannot connect: the caller's runtime has shut down")
                .with_code(Code::RuntimeShutDown)
        })?
    }

    /// Whether the connection is open, but has not been confirmed to work recently.
    pub(super) fn is_idle(&self, now: BootInstant) -> bool {
        self.liveness.is_idle(now) && self.state.lock().open.is_some()
    }

    /// Whether a request can be sent without connecting first.
    pub(super) fn is_open(&self) -> bool {
        self.state.lock().open.as_ref().is_some_and(|open| open.is_closed() != Some(true))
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
        let open = self.state.lock().open.take();
        drop(open);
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

impl State {
    fn current(&self) -> Option<(OpenConnection, u64)> {
        Some((self.open.clone()?, self.generation))
    }
}

/// A connection attempt. If a runtime shutdown drops it, the next request starts a new one.
struct ConnectAttempt {
    connection: Arc<ManagedConnection>,
    result: watch::Sender<Option<ConnectResult>>,
    done: bool,
}

impl ConnectAttempt {
    async fn run(mut self, delay: Duration) {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let ManagedConnection { connector, address, peer, liveness, state, .. } = &*self.connection;
        let opened = match connector.connect(address, *peer).await {
            Err(error) if self.connection.generation() == 0 => {
                Err(proxy::explain(address, error).await)
            }
            opened => opened,
        };
        let mut state = state.lock();
        state.connecting = None;
        self.done = true;
        let result = match opened {
            Ok(open) => {
                liveness.confirm();
                state.generation += 1;
                state.open = Some(open.clone());
                state.backoff.reset();
                state.not_before = None;
                Ok((open, state.generation))
            }
            Err(error) => {
                state.not_before = Some(Instant::now() + state.backoff.next_delay());
                Err(error.with_outcome(Outcome::NotSent))
            }
        };
        drop(state);
        self.result.send_replace(Some(result));
    }
}

impl Drop for ConnectAttempt {
    fn drop(&mut self) {
        if !self.done {
            self.connection.state.lock().connecting = None;
        }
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
        if !self.armed || self.keep_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let mut state = self.connection.state.lock();
        if state.generation == self.generation {
            let open = state.open.take();
            drop(state);
            drop(open);
        }
    }
}

#[cfg(test)]
mod tests {
    use conformance_tests::servers::Redis;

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
        connection.send(vec![command(&[b"QUIT"])]).await.unwrap();
        let start = Instant::now();
        while open.is_closed() != Some(true) {
            assert!(start.elapsed() < TIMEOUT, "the connection stayed open");
            sleep(Duration::from_millis(1)).await;
        }
        let response = connection.send(vec![command(&[b"PING"])]).await.unwrap();
        assert_eq!((response.sent_twice, connection.generation()), (false, 2));
    }

    #[tokio::test]
    async fn an_interrupted_request_is_in_doubt_and_is_not_resent() {
        let server = Redis::start().unwrap();
        let connection = connection(&server);
        let error =
            connection.send(vec![command(&[b"QUIT"]), command(&[b"PING"])]).await.unwrap_err();
        assert_eq!((error.outcome, connection.generation()), (Outcome::Unknown, 1));
    }
}
