//! The proxy's event loop. One thread owns all connections, so control commands and I/O events
//! never run concurrently.

use std::io::Read;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::set_socket_linger;
use rustix::net::{Shutdown, shutdown};

use super::frames::Framing;
use super::link::{Item, Link, Policy};
use super::rule::{Action, Hits, Rule};
use super::{Cut, Stale, Toward};
use crate::servers::Result;

/// A control command from the test, which runs between I/O events.
pub(super) type Command = Box<dyn FnOnce(&mut EventLoop) + Send>;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings and counters of one direction, shared by all connections.
#[derive(Debug)]
struct Direction {
    policy: Policy,
    delay: Duration,
    /// The pause between bytes, or zero to forward whole frames.
    drip: Duration,
    bytes: u64,
    frames: u64,
}

impl Direction {
    fn new() -> Self {
        let (delay, drip) = (Duration::ZERO, Duration::ZERO);
        Self { policy: Policy::Pass, delay, drip, bytes: 0, frames: 0 }
    }
}

#[derive(Debug)]
pub(super) struct EventLoop {
    address: SocketAddr,
    listener: Option<TcpListener>,
    server: SocketAddr,
    framing: Framing,
    directions: [Direction; 2],
    rules: Vec<(Rule, Hits)>,
    links: Vec<Link>,
    handshake_delay: Duration,
    total: u64,
    stopped: bool,
}

/// A readiness event.
#[derive(Debug, Clone, Copy)]
enum Event {
    Commands,
    Connection,
    /// The fields of `Read` and `Write` are the link index and the direction.
    Read(usize, usize),
    Write(usize, usize),
}

impl EventLoop {
    pub(super) fn listen(
        address: SocketAddr,
        server: SocketAddr,
        framing: Framing,
    ) -> Result<(SocketAddr, Self)> {
        let mut event_loop = Self {
            address,
            listener: None,
            server,
            framing,
            directions: [Direction::new(), Direction::new()],
            rules: Vec::new(),
            links: Vec::new(),
            handshake_delay: Duration::ZERO,
            total: 0,
            stopped: false,
        };
        event_loop.accept()?;
        Ok((address, event_loop))
    }

    pub(super) fn run(mut self, wake_socket: &UnixStream, commands: &Receiver<Command>) {
        while !self.stopped {
            for event in self.wait(wake_socket) {
                match event {
                    Event::Commands => {
                        self.run_commands(wake_socket, commands);
                        // A command may have invalidated link indices. The next poll reports the
                        // remaining events again.
                        break;
                    }
                    Event::Connection => self.connect(),
                    Event::Read(link, dir) => self.read(link, dir),
                    Event::Write(link, dir) => self.links[link].write(dir, Instant::now()),
                }
            }
            self.links.retain(|link| !link.is_closed());
        }
    }

    /// Waits for events. Commands are listed first, so that they apply to data that arrives at the
    /// same time.
    fn wait(&self, wake_socket: &UnixStream) -> Vec<Event> {
        let now = Instant::now();
        let mut next: Option<Instant> = None;
        let mut interests = vec![(Event::Commands, PollFd::new(wake_socket, PollFlags::IN))];
        if let Some(listener) = &self.listener {
            interests.push((Event::Connection, PollFd::new(listener, PollFlags::IN)));
        }
        for (i, link) in self.links.iter().enumerate() {
            for dir in [0, 1] {
                if link.wants_to_read(dir) {
                    interests
                        .push((Event::Read(i, dir), PollFd::new(link.source(dir), PollFlags::IN)));
                }
                let due = link.due(dir).filter(|_| self.directions[dir].policy != Policy::Hold);
                match due {
                    Some(due) if due <= now => {
                        let end = PollFd::new(link.target(dir), PollFlags::OUT);
                        interests.push((Event::Write(i, dir), end));
                    }
                    Some(due) => next = Some(next.map_or(due, |next| next.min(due))),
                    None => {}
                }
            }
        }
        let (events, mut fds): (Vec<_>, Vec<_>) = interests.into_iter().unzip();
        let timeout = next.and_then(|next| Timespec::try_from(next - now).ok());
        if poll(&mut fds, timeout.as_ref()).is_err() {
            // A signal interrupted the poll. The caller retries.
            return Vec::new();
        }
        let ready = events.into_iter().zip(&fds).filter(|(_, end)| !end.revents().is_empty());
        ready.map(|(event, _)| event).collect()
    }

    fn run_commands(&mut self, mut wake_socket: &UnixStream, commands: &Receiver<Command>) {
        // One read is enough: leftover bytes only cause another wakeup.
        let _ = wake_socket.read(&mut [0; 64]);
        while let Ok(command) = commands.try_recv() {
            command(self);
        }
    }

    fn connect(&mut self) {
        let Some(Ok((client, _))) = self.listener.as_ref().map(TcpListener::accept) else { return };
        self.total += 1;
        let server = TcpStream::connect_timeout(&self.server, CONNECT_TIMEOUT);
        match server {
            Ok(server) => self.links.extend(Link::new(client, server, self.handshake_delay).ok()),
            // Reset the client's connection, as an unreachable server would.
            Err(_) => drop(set_socket_linger(&client, Some(Duration::ZERO))),
        }
    }

    fn read(&mut self, link: usize, dir: usize) {
        let mut buffer = [0; 16 * 1024];
        // An earlier event in this iteration may have closed the link.
        if !self.links[link].wants_to_read(dir) {
            return;
        }
        let (read, end) = self.links[link].read(dir, &mut buffer);
        self.directions[dir].bytes += read as u64;
        self.links[link].partial_frame(dir).extend_from_slice(&buffer[..read]);
        while let Some(length) = self.framing.first(self.links[link].partial_frame(dir)) {
            let frame = self.links[link].partial_frame(dir).drain(..length).collect();
            self.frame(link, dir, frame);
        }
        if let Some(end) = end {
            let partial_frame = std::mem::take(self.links[link].partial_frame(dir));
            self.push(link, dir, Item::Bytes(partial_frame), Duration::ZERO);
            self.push(link, dir, end, Duration::ZERO);
        }
        self.flush(link, dir);
    }

    /// Applies the rules to one frame.
    fn frame(&mut self, link: usize, dir: usize, frame: Vec<u8>) {
        self.directions[dir].frames += 1;
        let is_push = dir == 1 && self.framing.is_push(&frame);
        if !is_push {
            let number = self.links[link].count(dir);
            if dir == 1
                && let Some(cut) = self.links[link].cut_for_response(number)
            {
                return self.push(link, dir, Item::Cut(cut), Duration::ZERO);
            }
        }
        match self.action(dir, &frame) {
            Action::Count => self.push(link, dir, Item::Bytes(frame), Duration::ZERO),
            Action::Delay(latency) => self.push(link, dir, Item::Bytes(frame), latency),
            Action::Lose => {}
            Action::Cut(cut) => self.push(link, dir, Item::Cut(cut), Duration::ZERO),
            Action::CutAtAnswer(cut) => {
                self.links[link].cut_at_response(self.framing == Framing::Raw, cut);
                self.push(link, dir, Item::Bytes(frame), Duration::ZERO);
            }
        }
    }

    fn action(&mut self, dir: usize, frame: &[u8]) -> Action {
        for (rule, hits) in &mut self.rules {
            if rule.times > 0 && rule.toward.directions().contains(&dir) && rule.matches(frame) {
                rule.times -= 1;
                hits.increment();
                if rule.action != Action::Count {
                    return rule.action;
                }
            }
        }
        Action::Count
    }

    fn push(&mut self, link: usize, dir: usize, item: Item, latency: Duration) {
        let Direction { policy, delay, drip, .. } = self.directions[dir];
        let stale = self.links[link].stale;
        if stale == Some(Stale::Reset) && dir == 0 {
            return self.links[link].cut(Cut::Reset);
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

    pub(super) fn set_server(&mut self, server: SocketAddr) {
        self.server = server;
    }

    pub(super) fn cut(&mut self, cut: Cut) -> usize {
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

    pub(super) fn accept(&mut self) -> Result<()> {
        if self.listener.is_none() {
            let listener = TcpListener::bind(self.address)?;
            listener.set_nonblocking(true)?;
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

    pub(super) fn add_rule(&mut self, rule: Rule) -> Hits {
        let hits = Hits::default();
        self.rules.push((rule, hits.clone()));
        hits
    }

    pub(super) fn clear_rules(&mut self) {
        self.rules.clear();
    }

    pub(super) fn open(&self) -> usize {
        self.links.iter().filter(|link| link.is_open()).count()
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn bytes(&self, toward: Toward) -> u64 {
        toward.directions().iter().map(|&dir| self.directions[dir].bytes).sum()
    }

    pub(super) fn frames(&self, toward: Toward) -> u64 {
        toward.directions().iter().map(|&dir| self.directions[dir].frames).sum()
    }

    pub(super) fn stop(&mut self) {
        self.stopped = true;
    }
}
