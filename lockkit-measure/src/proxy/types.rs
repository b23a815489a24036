//! The settings and counters of a proxy, and the hook for protocol-specific faults.

use std::fmt::Debug;
use std::time::Duration;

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
    pub(super) fn directions(self) -> &'static [usize] {
        match self {
            Self::Server => &[0],
            Self::Client => &[1],
            Self::Both => &[0, 1],
        }
    }
}

/// How the proxy disconnects both sides of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disconnect {
    /// With a RST, as when a machine or a firewall forgets the connection.
    Reset,
    /// With a FIN, as when the other side's process ends.
    Finish,
}

/// What happens to traffic on a connection that the proxy has forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stale {
    /// The client's next bytes are answered with a RST.
    Reset,
    /// All data is silently discarded.
    Discard,
}

/// How the proxy treats data and connection closes in one direction. New connections are accepted
/// under every policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Forwards traffic, starting with any that was held.
    Pass,
    /// Buffers traffic. This simulates a partition, after which TCP retransmits what was lost.
    Hold,
    /// Discards traffic, including any that was held. This leaves a gap in the byte stream.
    Discard,
}

/// The traffic of a proxy. Bytes count when they are received, whether or not they are forwarded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// The number of connections accepted so far.
    pub accepted: u64,
    /// The number of connections that their clients have not closed.
    pub open: usize,
    /// The number of bytes received from clients.
    pub client_bytes: u64,
    /// The number of bytes received from the server.
    pub server_bytes: u64,
}

/// An item queued for delivery.
#[derive(Debug)]
pub enum Item {
    /// Data.
    Bytes(Vec<u8>),
    /// The sender closed its write half.
    Fin,
    /// Closes the connection when it reaches the front of the queue.
    Cut(Disconnect),
}

/// Decides what the proxy forwards on one connection. It runs on the proxy's thread.
pub trait Filter: Debug + Send {
    /// Returns the items to queue in place of `bytes`, each with an additional delay. `toward` is
    /// never [`Toward::Both`]. If `is_last` is set, the sender has closed the connection.
    fn receive(&mut self, toward: Toward, bytes: &[u8], is_last: bool) -> Vec<(Item, Duration)>;
}
