//! The fault proxy of `lockkit-measure`, extended with rules that act on protocol frames.

mod filter;
mod frames;
mod rule;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use filter::{FrameFilter, Rules};
pub use frames::Framing;
use lockkit_core::support::Mutex;
use lockkit_measure::proxy::{self, Counters, Policy};
#[doc(inline)]
pub use lockkit_measure::proxy::{Disconnect, Stale, Toward};
pub use rule::{Action, Hits, Rule};

use super::{Result, ServerError, until};

const FAILED: &str = "the proxy thread has exited";

/// A fault-injecting proxy for one server, on a dedicated loopback port.
///
/// The proxy has its own thread, so it works while a test's runtime is blocked. Each setting is in
/// effect by the time its method returns. A new proxy forwards all traffic.
///
/// Dropping the proxy closes all connections.
#[derive(Debug)]
pub struct Proxy {
    inner: proxy::Proxy,
    rules: Arc<Mutex<Rules>>,
}

impl Proxy {
    /// Starts a proxy with [`Framing::Resp`], for a Redis server without TLS.
    ///
    /// # Errors
    /// If no loopback port is free.
    pub fn start(server: SocketAddr) -> Result<Self> {
        Self::start_framed(server, Framing::Resp)
    }

    /// Starts a proxy with the given framing.
    ///
    /// # Errors
    /// If no loopback port is free.
    pub fn start_framed(server: SocketAddr, framing: Framing) -> Result<Self> {
        let rules = Arc::new(Mutex::new(Rules::default()));
        let inner = super::on_free_port(|port| {
            let rules = Arc::clone(&rules);
            let new_filter = move || FrameFilter::new(framing, Arc::clone(&rules));
            Ok(proxy::Proxy::start_filtered(port, vec![server], new_filter)?)
        })?;
        Ok(Self { inner, rules })
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        self.inner.address()
    }

    /// The port to which clients connect.
    pub fn port(&self) -> u16 {
        self.address().port()
    }

    /// Routes new connections to `server`.
    pub fn set_server(&self, server: SocketAddr) {
        self.inner.set_server(vec![server]).expect(FAILED);
    }

    /// Closes all connections and returns their number. To also block new connections, call
    /// [`refuse`](Self::refuse).
    pub fn disconnect(&self, cut: Disconnect) -> usize {
        self.inner.cut(cut).expect(FAILED)
    }

    /// Forgets the existing connections without notifying either side, as a NAT gateway does with
    /// idle ones. New connections work.
    pub fn forget(&self, stale: Stale) {
        self.inner.forget(stale).expect(FAILED);
    }

    /// Holds back all traffic of each new connection until it has been open for `by`, as a
    /// serverless database does while it wakes up.
    pub fn delay_handshakes(&self, by: Duration) {
        self.inner.set_handshake_delay(by).expect(FAILED);
    }

    /// Refuses new connections, as if the server were down. Existing connections stay open.
    pub fn refuse(&self) {
        self.inner.refuse().expect(FAILED);
    }

    /// Accepts new connections again.
    ///
    /// # Errors
    /// If another process has taken the port.
    pub fn accept(&self) -> Result<()> {
        Ok(self.inner.accept()?)
    }

    /// Buffers data and connection closes until [`pass`](Self::pass), to simulate a temporary
    /// outage. New connections are still accepted.
    pub fn hold(&self, toward: Toward) {
        self.inner.set_policy(toward, Policy::Hold).expect(FAILED);
    }

    /// Silently discards data and connection closes, including those already buffered, to simulate
    /// a black hole. New connections are still accepted.
    pub fn blackhole(&self, toward: Toward) {
        self.inner.set_policy(toward, Policy::Discard).expect(FAILED);
    }

    /// Resumes forwarding, starting with any [buffered](Self::hold) traffic.
    pub fn pass(&self, toward: Toward) {
        self.inner.set_policy(toward, Policy::Pass).expect(FAILED);
    }

    /// Whether data from a client is waiting to be forwarded, as it does during a
    /// [`hold`](Self::hold).
    pub(crate) fn has_held_requests(&self) -> bool {
        self.inner.has_held_requests().expect(FAILED)
    }

    /// Forwards the buffered data toward the server, without ending the [`hold`](Self::hold).
    pub(crate) fn forward_held_requests(&self) {
        self.inner.forward_held_requests().expect(FAILED);
    }

    /// Adds the latency `by` to new traffic, preserving its order.
    pub fn delay(&self, toward: Toward, by: Duration) {
        self.inner.set_delay(toward, by).expect(FAILED);
    }

    /// Throttles each connection to one byte per `pause`, to simulate an extremely slow network.
    /// This applies to new traffic; zero disables it.
    pub fn throttle(&self, toward: Toward, pause: Duration) {
        self.inner.set_drip(toward, pause).expect(FAILED);
    }

    /// Simulates a server of limited capacity: the requests of all connections share one queue, which
    /// forwards `bytes_per_second`. Zero disables this.
    pub(crate) fn limit_requests(&self, bytes_per_second: u64) {
        self.inner.set_bandwidth(Toward::Server, bytes_per_second).expect(FAILED);
    }

    /// Applies `rule` to all later frames, and returns its match counter.
    pub fn rule(&self, rule: Rule) -> Hits {
        self.rules.lock().add(rule)
    }

    /// Removes all rules.
    pub fn clear_rules(&self) {
        self.rules.lock().clear();
    }

    /// The number of connections that their clients have not closed.
    pub fn open(&self) -> usize {
        self.counters().open
    }

    /// How many connections have been accepted so far.
    pub fn total(&self) -> u64 {
        self.counters().accepted
    }

    /// The number of bytes received, whether or not they were forwarded.
    pub fn bytes(&self, toward: Toward) -> u64 {
        let counters = self.counters();
        select(toward, [counters.client_bytes, counters.server_bytes])
    }

    /// The number of frames received, whether or not they were forwarded.
    pub fn frames(&self, toward: Toward) -> u64 {
        select(toward, self.rules.lock().frames)
    }

    /// Waits until the number of [open](Self::open) connections equals `connections`.
    ///
    /// # Errors
    /// If `limit` elapses first.
    pub fn wait_until_open(&self, connections: usize, limit: Duration) -> Result<()> {
        let result = until("connections", limit, || Ok(self.open() == connections));
        result.map_err(|_| {
            let open = self.open();
            ServerError::new(format!(
                "expected {connections} connections, found {open} after {limit:?}"
            ))
        })
    }

    fn counters(&self) -> Counters {
        self.inner.counters().expect(FAILED)
    }
}

/// Returns the count for `toward`, given the counts toward the server and toward the client.
fn select(toward: Toward, [server, client]: [u64; 2]) -> u64 {
    match toward {
        Toward::Server => server,
        Toward::Client => client,
        Toward::Both => server + client,
    }
}
