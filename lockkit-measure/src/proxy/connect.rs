//! Connects to the server without blocking the event loop.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::task::Poll;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

/// The time allowed for each address.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Tries the addresses of a server in order.
#[derive(Debug)]
pub(super) struct Connector {
    remaining: std::vec::IntoIter<SocketAddr>,
    deadline: Instant,
}

impl Connector {
    pub(super) fn new(addresses: Vec<SocketAddr>) -> Self {
        Self { remaining: addresses.into_iter(), deadline: Instant::now() }
    }

    /// When the current attempt times out.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Starts the next attempt. Returns `None` if no address is left.
    pub(super) fn try_next(&mut self) -> Option<TcpStream> {
        self.deadline = Instant::now() + TIMEOUT;
        self.remaining.find_map(|address| start(address).ok())
    }

    /// Checks the attempt on `socket`, and replaces it with the next one if it has failed. The final
    /// result is whether `socket` is connected.
    pub(super) fn poll(&mut self, socket: &mut TcpStream) -> Poll<bool> {
        if socket.peer_addr().is_ok() {
            return Poll::Ready(true);
        }
        if matches!(socket.take_error(), Ok(None)) && Instant::now() < self.deadline {
            return Poll::Pending;
        }
        let Some(next) = self.try_next() else { return Poll::Ready(false) };
        *socket = next;
        Poll::Pending
    }
}

fn start(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    match socket.connect(&address.into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
        _ => Ok(socket.into()),
    }
}
