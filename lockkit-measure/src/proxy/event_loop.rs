//! The proxy's event loop. One thread owns all connections, so control commands and I/O events
//! never run concurrently.

use std::io::{self, ErrorKind, Read};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};

use super::connect::Connector;
use super::link::Link;
use super::{Counters, Disconnect, Filter, Item, Policy, Stale, Toward};

/// A control command, which runs between I/O events.
pub(super) type Command = Box<dyn FnOnce(&mut EventLoop) + Send>;

/// Creates the filter of a new connection.
pub(super) type NewFilter = Box<dyn FnMut() -> Option<Box<dyn Filter>> + Send>;

/// The settings and counters of one direction, shared by all connections.
#[derive(Debug)]
struct Direction {
    policy: Policy,
    delay: Duration,
    /// The pause between bytes, or zero to forward whole items.
    drip: Duration,
    /// The bytes per second of all connections together, or zero for no limit.
    bandwidth: u64,
    /// When that bandwidth will have carried the bytes received so far.
    busy_until: Instant,
    bytes: u64,
}

impl Direction {
    fn new() -> Self {
        Self {
            policy: Policy::Pass,
            delay: Duration::ZERO,
            drip: Duration::ZERO,
            bandwidth: 0,
            busy_until: Instant::now(),
            bytes: 0,
        }
    }

    /// Queues `len` bytes for the bandwidth, and returns how long they take to pass.
    fn transmit(&mut self, len: usize) -> Duration {
        if self.bandwidth == 0 {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let duration = Duration::from_nanos(len as u64 * 1_000_000_000 / self.bandwidth);
        self.busy_until = self.busy_until.max(now) + duration;
        self.busy_until - now
    }
}

pub(super) struct EventLoop {
    address: SocketAddr,
    listener: Option<TcpListener>,
    server: Vec<SocketAddr>,
    new_filter: NewFilter,
    directions: [Direction; 2],
    links: Vec<Link>,
    handshake_delay: Duration,
    accepted: u64,
    stopped: bool,
}

/// A readiness event.
#[derive(Debug, Clone, Copy)]
enum Event {
    Commands,
    Connection,
    /// A pending attempt to connect to the server has ended.
    Connected,
    /// The fields of `Read` and `Write` are the link index and the direction.
    Read(usize, usize),
    Write(usize, usize),
}

impl EventLoop {
    pub(super) fn listen(
        address: SocketAddr,
        server: Vec<SocketAddr>,
        new_filter: NewFilter,
    ) -> io::Result<(SocketAddr, Self)> {
        let mut event_loop = Self {
            address,
            listener: None,
            server,
            new_filter,
            directions: [Direction::new(), Direction::new()],
            links: Vec::new(),
            handshake_delay: Duration::ZERO,
            accepted: 0,
            stopped: false,
        };
        event_loop.accept()?;
        Ok((event_loop.address, event_loop))
    }

    /// Runs until it is stopped, or can no longer poll or accept. Continuing after such an error
    /// would inject a fault that the caller did not request.
    pub(super) fn run(
        mut self,
        wake_socket: &UnixStream,
        commands: &Receiver<Command>,
    ) -> io::Result<()> {
        while !self.stopped {
            for event in self.wait(wake_socket)? {
                match event {
                    Event::Commands => {
                        self.run_commands(wake_socket, commands);
                        // A command may have invalidated link indices. The next poll reports the
                        // remaining events again.
                        break;
                    }
                    Event::Connection => self.add_link()?,
                    // Handled below, together with attempts that have timed out.
                    Event::Connected => {}
                    Event::Read(link, dir) => self.read(link, dir),
                    Event::Write(link, dir) => self.links[link].write(dir, Instant::now()),
                }
            }
            self.links.iter_mut().for_each(Link::poll_connect);
            self.links.retain(|link| !link.is_closed());
        }
        Ok(())
    }

    /// Waits for events. Commands are listed first, so that they apply to data that arrives at the
    /// same time.
    fn wait(&self, wake_socket: &UnixStream) -> io::Result<Vec<Event>> {
        let now = Instant::now();
        let mut timers = Vec::new();
        let mut interests = vec![(Event::Commands, PollFd::new(wake_socket, PollFlags::IN))];
        if let Some(listener) = &self.listener {
            interests.push((Event::Connection, PollFd::new(listener, PollFlags::IN)));
        }
        for (i, link) in self.links.iter().enumerate() {
            if let Some(deadline) = link.connect_deadline() {
                interests.push((Event::Connected, PollFd::new(link.target(0), PollFlags::OUT)));
                timers.push(deadline);
            }
            for dir in [0, 1] {
                if link.wants_to_read(dir) {
                    interests
                        .push((Event::Read(i, dir), PollFd::new(link.source(dir), PollFlags::IN)));
                }
                if self.directions[dir].policy == Policy::Hold {
                    continue;
                }
                match link.due(dir) {
                    Some(due) if due <= now => {
                        let end = PollFd::new(link.target(dir), PollFlags::OUT);
                        interests.push((Event::Write(i, dir), end));
                    }
                    Some(due) => timers.push(due),
                    None => {}
                }
            }
        }
        let (events, mut fds): (Vec<_>, Vec<_>) = interests.into_iter().unzip();
        let timeout = timers.into_iter().min().map(|next| next.saturating_duration_since(now));
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        match poll(&mut fds, timeout.as_ref()) {
            Ok(_) => {}
            Err(Errno::INTR | Errno::AGAIN) => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        }
        let ready = events.into_iter().zip(&fds).filter(|(_, end)| !end.revents().is_empty());
        Ok(ready.map(|(event, _)| event).collect())
    }

    fn run_commands(&mut self, mut wake_socket: &UnixStream, commands: &Receiver<Command>) {
        // One read is enough: leftover bytes only cause another wakeup.
        let _ = wake_socket.read(&mut [0; 64]);
        while let Ok(command) = commands.try_recv() {
            command(self);
        }
    }

    fn add_link(&mut self) -> io::Result<()> {
        use ErrorKind::{ConnectionAborted, Interrupted, WouldBlock};
        let client = match self.listener.as_ref().map(TcpListener::accept) {
            Some(Ok((client, _))) => client,
            Some(Err(e)) if !matches!(e.kind(), ConnectionAborted | Interrupted | WouldBlock) => {
                return Err(e);
            }
            _ => return Ok(()),
        };
        self.accepted += 1;
        let connector = Connector::new(self.server.clone());
        self.links.extend(Link::new(client, connector, (self.new_filter)(), self.handshake_delay));
        Ok(())
    }

    fn read(&mut self, link: usize, dir: usize) {
        let mut buffer = [0; 16 * 1024];
        // An earlier event in this iteration may have closed the link.
        if !self.links[link].wants_to_read(dir) {
            return;
        }
        let (read, end) = self.links[link].read(dir, &mut buffer);
        self.directions[dir].bytes += read as u64;
        let queued_for = self.directions[dir].transmit(read);
        let bytes = &buffer[..read];
        let items = match &mut self.links[link].filter {
            Some(filter) => {
                let toward = if dir == 0 { Toward::Server } else { Toward::Client };
                filter.receive(toward, bytes, end.is_some())
            }
            None if bytes.is_empty() => Vec::new(),
            None => vec![(Item::Bytes(bytes.to_vec()), Duration::ZERO)],
        };
        for (item, latency) in items.into_iter().chain(end.map(|end| (end, Duration::ZERO))) {
            self.push(link, dir, item, latency + queued_for);
        }
        self.flush(link, dir);
    }

    fn push(&mut self, link: usize, dir: usize, item: Item, latency: Duration) {
        let Direction { policy, delay, drip, .. } = self.directions[dir];
        let stale = self.links[link].stale;
        if stale == Some(Stale::Reset) && dir == 0 {
            return self.links[link].cut(Disconnect::Reset);
        }
        if policy == Policy::Discard || stale.is_some() {
            return;
        }
        match item {
            Item::Bytes(bytes) if !drip.is_zero() => {
                for byte in bytes {
                    self.links[link].push(dir, Item::Bytes(vec![byte]), latency + delay, drip);
                }
            }
            item => self.links[link].push(dir, item, latency + delay, Duration::ZERO),
        }
    }

    /// Writes due items now, to save an iteration of the loop.
    fn flush(&mut self, link: usize, dir: usize) {
        if self.directions[dir].policy != Policy::Hold {
            self.links[link].write(dir, Instant::now());
        }
    }

    pub(super) fn set_server(&mut self, server: Vec<SocketAddr>) {
        self.server = server;
    }

    pub(super) fn cut(&mut self, cut: Disconnect) -> usize {
        let links = std::mem::take(&mut self.links);
        let open = links.into_iter().filter(|link| !link.is_closed());
        open.map(|mut link| link.cut(cut)).count()
    }

    pub(super) fn forget(&mut self, stale: Stale) {
        self.links.iter_mut().for_each(|link| link.stale = Some(stale));
    }

    pub(super) fn set_handshake_delay(&mut self, delay: Duration) {
        self.handshake_delay = delay;
    }

    pub(super) fn refuse(&mut self) {
        if let Some(listener) = self.listener.take() {
            // Dropping the socket is not enough: a concurrently forked child shares it until
            // `exec`.
            let _ = shutdown(&listener, Shutdown::Both);
        }
    }

    pub(super) fn accept(&mut self) -> io::Result<()> {
        if self.listener.is_none() {
            let listener = TcpListener::bind(self.address)?;
            listener.set_nonblocking(true)?;
            self.address = listener.local_addr()?;
            self.listener = Some(listener);
        }
        Ok(())
    }

    pub(super) fn set_policy(&mut self, toward: Toward, policy: Policy) {
        for &dir in toward.directions() {
            self.directions[dir].policy = policy;
            for link in 0..self.links.len() {
                if policy == Policy::Discard {
                    self.links[link].discard_queued(dir);
                }
                self.flush(link, dir);
            }
        }
    }

    pub(super) fn has_held_requests(&self) -> bool {
        self.links.iter().any(|link| link.due(0).is_some())
    }

    pub(super) fn forward_held_requests(&mut self) {
        for link in &mut self.links {
            link.write(0, Instant::now());
        }
    }

    pub(super) fn set_delay(&mut self, toward: Toward, latency: Duration) {
        for &dir in toward.directions() {
            self.directions[dir].delay = latency;
        }
    }

    pub(super) fn set_drip(&mut self, toward: Toward, pause: Duration) {
        for &dir in toward.directions() {
            self.directions[dir].drip = pause;
        }
    }

    pub(super) fn set_bandwidth(&mut self, toward: Toward, bytes_per_second: u64) {
        for &dir in toward.directions() {
            self.directions[dir].bandwidth = bytes_per_second;
        }
    }

    pub(super) fn counters(&self) -> Counters {
        Counters {
            accepted: self.accepted,
            open: self.links.iter().filter(|link| link.is_open()).count(),
            client_bytes: self.directions[0].bytes,
            server_bytes: self.directions[1].bytes,
        }
    }

    pub(super) fn stop(&mut self) {
        self.stopped = true;
    }
}
