//! A TCP proxy that injects network faults.
//!
//! `conformance-tests` re-exports [`Disconnect`], [`Stale`] and [`Toward`], which makes these types stable
//! API.

mod connect;
mod event_loop;
mod link;
#[cfg(test)]
mod tests;
mod types;

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use event_loop::{Command, EventLoop, NewFilter};
pub use types::{Counters, Disconnect, Filter, Item, Policy, Stale, Toward};

/// Caps delays, so that adding one to an `Instant` cannot overflow.
const MAX_DELAY: Duration = Duration::from_hours(24);

/// A fault-injecting proxy for one server, on a loopback port.
///
/// The proxy has its own thread and needs no runtime. Each setting is in effect by the time its
/// method returns. A new proxy forwards all traffic, and dropping it closes all connections.
///
/// # Errors
/// The thread exits if it can no longer serve connections, for example because the process has run
/// out of file descriptors. Every method that returns a `Result` fails from then on, so a
/// successful call proves that the proxy has worked until that call.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    commands: Sender<Command>,
    wake: UnixStream,
    /// The error that ended the thread.
    failure: Arc<OnceLock<io::Error>>,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy on a port that the operating system chooses.
    ///
    /// Each new connection tries the addresses in `server` in order, and is reset if all fail.
    ///
    /// # Errors
    /// If a socket or the thread cannot be created.
    pub fn start(server: Vec<SocketAddr>) -> io::Result<Self> {
        Self::spawn(0, server, Box::new(|| None))
    }

    /// Starts a proxy on `port` that passes each connection through a filter from `new_filter`.
    ///
    /// # Errors
    /// If the port is in use, or a socket or the thread cannot be created.
    pub fn start_filtered<F: Filter + 'static>(
        port: u16,
        server: Vec<SocketAddr>,
        mut new_filter: impl FnMut() -> F + Send + 'static,
    ) -> io::Result<Self> {
        Self::spawn(port, server, Box::new(move || Some(Box::new(new_filter()))))
    }

    fn spawn(port: u16, server: Vec<SocketAddr>, new_filter: NewFilter) -> io::Result<Self> {
        let (wake, wake_socket) = UnixStream::pair()?;
        wake.set_nonblocking(true)?;
        let (commands, queue) = channel();
        let (address, event_loop) =
            EventLoop::listen((Ipv4Addr::LOCALHOST, port).into(), server, new_filter)?;
        let failure = Arc::new(OnceLock::new());
        let slot = Arc::clone(&failure);
        let run = move || {
            if let Err(error) = event_loop.run(&wake_socket, &queue) {
                slot.get_or_init(|| error);
            }
        };
        let thread = std::thread::Builder::new().name("proxy".to_owned()).spawn(run)?;
        Ok(Self { address, commands, wake, failure, thread: Some(thread) })
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the traffic so far.
    pub fn counters(&self) -> io::Result<Counters> {
        self.execute(|event_loop| event_loop.counters())
    }

    /// Forwards, holds or discards the traffic of existing and new connections.
    pub fn set_policy(&self, toward: Toward, policy: Policy) -> io::Result<()> {
        self.execute(move |event_loop| event_loop.set_policy(toward, policy))
    }

    /// Adds the latency `by` to new traffic, preserving its order.
    pub fn set_delay(&self, toward: Toward, by: Duration) -> io::Result<()> {
        self.execute(move |event_loop| event_loop.set_delay(toward, by.min(MAX_DELAY)))
    }

    /// Throttles new traffic to one byte per `pause` on each connection. Zero disables this.
    pub fn set_drip(&self, toward: Toward, pause: Duration) -> io::Result<()> {
        self.execute(move |event_loop| event_loop.set_drip(toward, pause.min(MAX_DELAY)))
    }

    /// Makes the new traffic of all connections share one queue, which forwards `bytes_per_second`.
    /// Zero disables this.
    pub fn set_bandwidth(&self, toward: Toward, bytes_per_second: u64) -> io::Result<()> {
        self.execute(move |event_loop| event_loop.set_bandwidth(toward, bytes_per_second))
    }

    /// Holds back all traffic of each new connection until it has been open for `by`.
    pub fn set_handshake_delay(&self, by: Duration) -> io::Result<()> {
        self.execute(move |event_loop| event_loop.set_handshake_delay(by.min(MAX_DELAY)))
    }

    /// Routes new connections to `server`.
    pub fn set_server(&self, server: Vec<SocketAddr>) -> io::Result<()> {
        self.execute(move |event_loop| event_loop.set_server(server))
    }

    /// Closes all connections and returns their number.
    pub fn cut(&self, cut: Disconnect) -> io::Result<usize> {
        self.execute(move |event_loop| event_loop.cut(cut))
    }

    /// Stops forwarding on the existing connections, without notifying either side.
    pub fn forget(&self, stale: Stale) -> io::Result<()> {
        self.execute(move |event_loop| event_loop.forget(stale))
    }

    /// Refuses new connections. Existing connections stay open.
    pub fn refuse(&self) -> io::Result<()> {
        self.execute(EventLoop::refuse)
    }

    /// Accepts new connections again.
    ///
    /// # Errors
    /// If another socket has taken the port.
    pub fn accept(&self) -> io::Result<()> {
        self.execute(EventLoop::accept)?
    }

    /// Whether data from a client is waiting to be forwarded.
    pub fn has_held_requests(&self) -> io::Result<bool> {
        self.execute(|event_loop| event_loop.has_held_requests())
    }

    /// Forwards the buffered data toward the server, without ending [`Policy::Hold`].
    pub fn forward_held_requests(&self) -> io::Result<()> {
        self.execute(EventLoop::forward_held_requests)
    }

    /// Runs `action` on the proxy thread and waits for its result.
    fn execute<R: Send + 'static>(
        &self,
        action: impl FnOnce(&mut EventLoop) -> R + Send + 'static,
    ) -> io::Result<R> {
        let (sender, receiver) = channel();
        self.send(Box::new(move |event_loop| {
            // This cannot fail, because the caller blocks on the receiver.
            let _ = sender.send(action(event_loop));
        }));
        receiver.recv().map_err(|_| match self.failure.get() {
            Some(cause) => io::Error::new(cause.kind(), format!("the proxy has stopped: {cause}")),
            None => io::Error::other("the proxy has stopped"),
        })
    }

    /// Queues `command`, or drops it if the thread has exited.
    fn send(&self, command: Command) {
        if self.commands.send(command).is_ok() {
            // If the socket buffer is full, a wakeup is already pending.
            let _ = (&self.wake).write(&[1]);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.send(Box::new(EventLoop::stop));
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
