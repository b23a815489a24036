//! One proxied connection: its two sockets and the data queued between them.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::task::Poll;
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_linger;

use super::connect::Connector;
use super::{Disconnect, Filter, Item, Stale};

/// How many bytes may be queued in one direction before the proxy stops reading.
const BUFFER_SIZE: usize = 1 << 20;

/// One direction of one connection.
#[derive(Debug)]
struct Flow {
    queue: VecDeque<(Instant, Item)>,
    free_space: usize,
    /// How many bytes of the first queued item have been written.
    sent: usize,
    sender_open: bool,
    receiver_open: bool,
}

impl Flow {
    fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            free_space: BUFFER_SIZE,
            sent: 0,
            sender_open: true,
            receiver_open: true,
        }
    }
}

/// One proxied connection. Direction 0 is client to server and direction 1 is server to client.
/// Direction `dir` reads from `sockets[dir]`.
#[derive(Debug)]
pub(super) struct Link {
    sockets: [TcpStream; 2],
    flows: [Flow; 2],
    /// Present until the connection to the server is established.
    connector: Option<Connector>,
    pub(super) filter: Option<Box<dyn Filter>>,
    closed: bool,
    /// Nothing is delivered before this time.
    ready_at: Instant,
    pub(super) stale: Option<Stale>,
}

impl Link {
    /// Starts connecting to the server. If that fails, the client's connection is reset.
    pub(super) fn new(
        client: TcpStream,
        mut connector: Connector,
        filter: Option<Box<dyn Filter>>,
        delay: Duration,
    ) -> Option<Self> {
        let configured = client.set_nonblocking(true).and_then(|()| client.set_nodelay(true));
        let Some(server) = configured.ok().and_then(|()| connector.try_next()) else {
            // An error means that the client is already gone.
            let _ = set_socket_linger(&client, Some(Duration::ZERO));
            return None;
        };
        Some(Self {
            sockets: [client, server],
            flows: [Flow::new(), Flow::new()],
            connector: Some(connector),
            filter,
            closed: false,
            ready_at: Instant::now() + delay,
            stale: None,
        })
    }

    /// When the pending attempt to connect to the server times out.
    pub(super) fn connect_deadline(&self) -> Option<Instant> {
        self.connector.as_ref().map(Connector::deadline)
    }

    /// Checks the pending attempt to connect to the server. If every address has failed, resets the
    /// client's connection.
    pub(super) fn poll_connect(&mut self) {
        let Some(connector) = &mut self.connector else { return };
        match connector.poll(&mut self.sockets[1]) {
            Poll::Pending => {}
            Poll::Ready(true) => self.connector = None,
            Poll::Ready(false) => self.cut(Disconnect::Reset),
        }
    }

    pub(super) fn source(&self, dir: usize) -> &TcpStream {
        &self.sockets[dir]
    }

    pub(super) fn target(&self, dir: usize) -> &TcpStream {
        &self.sockets[1 - dir]
    }

    /// Whether the link is finished and can be dropped.
    pub(super) fn is_closed(&self) -> bool {
        self.closed || self.flows.iter().all(|flow| !flow.receiver_open)
    }

    /// Whether the client's side is still open.
    pub(super) fn is_open(&self) -> bool {
        !self.is_closed() && self.flows[0].sender_open
    }

    pub(super) fn wants_to_read(&self, dir: usize) -> bool {
        let connected = dir == 0 || self.connector.is_none();
        connected && !self.closed && self.flows[dir].sender_open && self.flows[dir].free_space > 0
    }

    /// When the next item is due.
    pub(super) fn due(&self, dir: usize) -> Option<Instant> {
        let flow = &self.flows[dir];
        let connected = dir == 1 || self.connector.is_none();
        if !connected || self.closed || !flow.receiver_open {
            return None;
        }
        flow.queue.front().map(|(due, _)| *due)
    }

    /// Reads once. Returns the byte count and, if the sender has closed, the item that forwards the
    /// close.
    pub(super) fn read(&mut self, dir: usize, buffer: &mut [u8]) -> (usize, Option<Item>) {
        match self.sockets[dir].read(buffer) {
            Ok(0) => {
                self.flows[dir].sender_open = false;
                (0, Some(Item::Fin))
            }
            Ok(read) => (read, None),
            Err(e) if e.kind() == ErrorKind::WouldBlock || e.kind() == ErrorKind::Interrupted => {
                (0, None)
            }
            Err(_) => {
                self.flows[dir].sender_open = false;
                (0, Some(Item::Cut(Disconnect::Reset)))
            }
        }
    }

    /// Queues `item` for delivery after `delay`, and at least `pause` after the previous item.
    pub(super) fn push(&mut self, dir: usize, item: Item, delay: Duration, pause: Duration) {
        let flow = &mut self.flows[dir];
        let due = self.ready_at.max(Instant::now() + delay);
        let due = flow.queue.back().map_or(due, |(last, _)| due.max(*last + pause));
        if let Item::Bytes(bytes) = &item {
            flow.free_space = flow.free_space.saturating_sub(bytes.len());
        }
        if let Item::Cut(_) = &item {
            flow.sender_open = false;
        }
        flow.queue.push_back((due, item));
    }

    /// Discards queued items, except for one that is partly written.
    pub(super) fn discard_queued(&mut self, dir: usize) {
        let flow = &mut self.flows[dir];
        flow.queue.truncate(usize::from(flow.sent > 0));
        flow.free_space = BUFFER_SIZE;
    }

    /// Writes due items until the socket would block.
    pub(super) fn write(&mut self, dir: usize, now: Instant) {
        while self.due(dir).is_some_and(|due| due <= now) {
            let flow = &mut self.flows[dir];
            let Some((due, item)) = flow.queue.pop_front() else { return };
            match item {
                Item::Bytes(bytes) => match self.sockets[1 - dir].write(&bytes[flow.sent..]) {
                    Ok(written) => {
                        flow.sent += written;
                        if flow.sent < bytes.len() {
                            flow.queue.push_front((due, Item::Bytes(bytes)));
                        } else {
                            flow.sent = 0;
                            flow.free_space = BUFFER_SIZE.min(flow.free_space + bytes.len());
                        }
                    }
                    Err(e)
                        if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                    {
                        flow.queue.push_front((due, Item::Bytes(bytes)));
                        return;
                    }
                    // The read in the opposite direction propagates the failure to the sender.
                    Err(_) => {
                        flow.receiver_open = false;
                        flow.queue.clear();
                        return;
                    }
                },
                Item::Fin => {
                    flow.receiver_open = false;
                    // If the receiver is gone, the read in the opposite direction detects that.
                    let _ = self.sockets[1 - dir].shutdown(Shutdown::Write);
                }
                Item::Cut(cut) => return self.cut(cut),
            }
        }
    }

    /// Closes both sides immediately.
    pub(super) fn cut(&mut self, cut: Disconnect) {
        self.closed = true;
        for socket in &mut self.sockets {
            // An error means that the peer is already gone. The sockets are closed when the event
            // loop drops the link, right after this call.
            let _ = match cut {
                Disconnect::Reset => {
                    set_socket_linger(&*socket, Some(Duration::ZERO)).map_err(std::io::Error::from)
                }
                Disconnect::Finish => socket.shutdown(Shutdown::Write).map(|()| {
                    // Closing with unread bytes would send a RST.
                    let mut unread = [0; 4096];
                    while matches!(socket.read(&mut unread), Ok(1..)) {}
                }),
            };
        }
    }
}
