//! A TCP proxy that injects network faults.

mod event_loop;
mod frames;
mod link;
mod rule;

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use event_loop::{Command, EventLoop};
pub use frames::Framing;
use link::Policy;
pub use rule::{Action, Hits, Rule};

use super::{Fault, Result, until};

/// A direction through the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Toward {
    /// From clients to the server: requests.
    Server,
    /// From the server to clients: responses and push messages.
    Client,
    /// Both directions.
    Both,
}

impl Toward {
    /// The direction indices: 0 toward the server, 1 toward the client.
    fn directions(self) -> &'static [usize] {
        match self {
            Self::Server => &[0],
            Self::Client => &[1],
            Self::Both => &[0, 1],
        }
    }
}

/// How the proxy disconnects both sides of a connection.
#[doc(alias = "Disconnect")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// With a RST, as when a machine or a firewall forgets the connection.
    Reset,
    /// With a FIN, as when the other side's process ends.
    Finish,
}

/// What happens to traffic on a connection that the proxy has [forgotten](Proxy::forget).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stale {
    /// The client's next bytes are answered with a RST.
    Reset,
    /// All data is silently discarded.
    Discard,
}

/// A fault-injecting proxy for one server, on a dedicated loopback port.
///
/// The proxy has its own thread, so it works while a test's runtime is blocked. Each setting is in
/// effect by the time its method returns. A new proxy forwards all traffic.
///
/// Dropping the proxy closes all connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    commands: Sender<Command>,
    wake: UnixStream,
    thread: Option<JoinHandle<()>>,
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
        let (wake, wake_socket) = UnixStream::pair()?;
        wake.set_nonblocking(true)?;
        let (commands, queue) = channel();
        let (address, event_loop) = super::on_free_port(|port| {
            EventLoop::listen(super::ports::loopback(port), server, framing)
        })?;
        let run = move || event_loop.run(&wake_socket, &queue);
        let thread = std::thread::Builder::new().name("proxy".to_owned()).spawn(run)?;
        Ok(Self { address, commands, wake, thread: Some(thread) })
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The port to which clients connect.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Routes new connections to `server`.
    pub fn set_server(&self, server: SocketAddr) {
        self.execute(move |event_loop| event_loop.set_server(server));
    }

    /// Closes all connections and returns their number. To also block new connections, call
    /// [`refuse`](Self::refuse).
    #[doc(alias = "disconnect")]
    pub fn cut(&self, cut: Cut) -> usize {
        self.execute(move |event_loop| event_loop.cut(cut))
    }

    /// Forgets the existing connections without notifying either side, as a NAT gateway does with
    /// idle ones. New connections work.
    pub fn forget(&self, stale: Stale) {
        self.execute(move |event_loop| event_loop.forget(stale));
    }

    /// Holds back all traffic of each new connection until it has been open for `by`, as a
    /// serverless database does while it wakes up.
    pub fn delay_handshakes(&self, by: Duration) {
        self.execute(move |event_loop| event_loop.set_handshake_delay(by));
    }

    /// Refuses new connections, as if the server were down. Existing connections stay open.
    pub fn refuse(&self) {
        self.execute(EventLoop::refuse);
    }

    /// Accepts new connections again.
    ///
    /// # Errors
    /// If another process has taken the port.
    pub fn accept(&self) -> Result<()> {
        self.execute(EventLoop::accept)
    }

    /// Buffers data and connection closes until [`pass`](Self::pass), to simulate a temporary
    /// outage. New connections are still accepted.
    pub fn hold(&self, toward: Toward) {
        self.execute(move |event_loop| event_loop.set_policy(toward, Policy::Hold));
    }

    /// Silently discards data and connection closes, including those already buffered, to simulate
    /// a black hole. New connections are still accepted.
    #[doc(alias = "blackhole")]
    pub fn swallow(&self, toward: Toward) {
        self.execute(move |event_loop| event_loop.set_policy(toward, Policy::Discard));
    }

    /// Resumes forwarding, starting with any [buffered](Self::hold) traffic.
    pub fn pass(&self, toward: Toward) {
        self.execute(move |event_loop| event_loop.set_policy(toward, Policy::Pass));
    }

    /// Whether data from a client is waiting to be forwarded, as it does during a
    /// [`hold`](Self::hold).
    pub(crate) fn has_held_requests(&self) -> bool {
        self.execute(|event_loop| event_loop.has_held_requests())
    }

    /// Forwards the buffered data toward the server, without ending the [`hold`](Self::hold).
    pub(crate) fn forward_held_requests(&self) {
        self.execute(EventLoop::forward_held_requests);
    }

    /// Adds the latency `by` to new traffic, preserving its order.
    pub fn delay(&self, toward: Toward, by: Duration) {
        self.execute(move |event_loop| event_loop.set_delay(toward, by));
    }

    /// Throttles each connection to one byte per `pause`, to simulate an extremely slow network.
    /// This applies to new traffic; zero disables it.
    #[doc(alias = "throttle")]
    pub fn drip(&self, toward: Toward, pause: Duration) {
        self.execute(move |event_loop| event_loop.set_drip(toward, pause));
    }

    /// Applies `rule` to all later frames, and returns its match counter.
    pub fn rule(&self, rule: Rule) -> Hits {
        self.execute(move |event_loop| event_loop.add_rule(rule))
    }

    /// Removes all rules.
    pub fn clear_rules(&self) {
        self.execute(EventLoop::clear_rules);
    }

    /// The number of connections that their clients have not closed.
    pub fn open(&self) -> usize {
        self.execute(|event_loop| event_loop.open())
    }

    /// How many connections have been accepted so far.
    pub fn total(&self) -> u64 {
        self.execute(|event_loop| event_loop.total())
    }

    /// The number of bytes received, whether or not they were forwarded.
    pub fn bytes(&self, toward: Toward) -> u64 {
        self.execute(move |event_loop| event_loop.bytes(toward))
    }

    /// The number of frames received, whether or not they were forwarded.
    pub fn frames(&self, toward: Toward) -> u64 {
        self.execute(move |event_loop| event_loop.frames(toward))
    }

    /// Waits until the number of [open](Self::open) connections equals `connections`.
    ///
    /// # Errors
    /// If `limit` elapses first.
    pub fn wait_until_open(&self, connections: usize, limit: Duration) -> Result<()> {
        let result = until("connections", limit, || Ok(self.open() == connections));
        result.map_err(|_| {
            let open = self.open();
            Fault::new(format!("expected {connections} connections, found {open} after {limit:?}"))
        })
    }

    /// Runs `action` on the proxy thread and waits for its result.
    fn execute<R: Send + 'static>(
        &self,
        action: impl FnOnce(&mut EventLoop) -> R + Send + 'static,
    ) -> R {
        let (sender, receiver) = channel();
        let command: Command = Box::new(move |event_loop| {
            // This cannot fail, because the caller blocks on the receiver.
            let _ = sender.send(action(event_loop));
        });
        self.commands.send(command).expect("the proxy thread has exited");
        self.wake();
        receiver.recv().expect("the proxy thread has exited")
    }

    fn wake(&self) {
        // If the socket buffer is full, a wakeup is already pending.
        let _ = std::io::Write::write(&mut &self.wake, &[1]);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let stop: Command = Box::new(EventLoop::stop);
        // This fails only if the thread has panicked.
        let _ = self.commands.send(stop);
        self.wake();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
