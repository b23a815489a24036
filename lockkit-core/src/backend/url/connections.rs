//! How a URL's client connects to its servers, for `lockkit doctor`.

use super::Address;

/// Whether a client can tell its server from an impostor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// No TLS.
    Plaintext,
    /// TLS that is optional, or that skips the certificate or the host name.
    Unverified,
    /// TLS that verifies the certificate and the host name.
    Verified,
}

impl Protection {
    /// For a backend on which TLS is either off, unverified or fully verified.
    pub fn new(uses_tls: bool, verifies: bool) -> Self {
        match (uses_tls, verifies) {
            (false, _) => Self::Plaintext,
            (true, false) => Self::Unverified,
            (true, true) => Self::Verified,
        }
    }
}

/// The TCP connections that a URL configures.
#[derive(Debug, Clone)]
pub struct Connections {
    /// The addresses that the client dials.
    pub servers: Vec<Address>,
    /// Whether it also connects to the members that those servers name.
    pub includes_members: bool,
    /// It is the same for every server.
    pub protection: Protection,
    /// How to get [`Protection::Verified`].
    pub remedy: &'static str,
}
