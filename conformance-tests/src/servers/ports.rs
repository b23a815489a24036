//! Allocates free loopback ports.

use std::collections::HashSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

use lockkit_core::support::Mutex;
use rustix::net::{Shutdown, shutdown};

use super::{Fault, Result};

/// Below the ephemeral port range. Otherwise an outgoing connection could take the port of a server
/// that a test has killed and will restart.
const RANGE: Range<u16> = 10_000..20_000;

/// How many random ports [`free_port`] tries.
const MAX_PROBES: usize = 200;
/// How many ports [`on_free_port`] tries.
const MAX_STARTS: usize = 5;

/// Ports are never reused in a process, because their server may only be down temporarily.
static ALLOCATED: Mutex<Option<HashSet<u16>>> = Mutex::new(None);

pub(super) fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns a free TCP port on 127.0.0.1 that this process has not allocated before. The port 10,000
/// above it is also free, for servers that need two.
///
/// Another process can still take the port before it is bound; see [`on_free_port`].
///
/// # Errors
/// If no port is free.
pub fn free_port() -> Result<u16> {
    for _ in 0..MAX_PROBES {
        let port = fastrand::u16(RANGE);
        let mut allocated = ALLOCATED.lock();
        let allocated = allocated.get_or_insert_default();
        if !allocated.contains(&port) && is_free(port) && is_free(port + 10_000) {
            allocated.insert(port);
            return Ok(port);
        }
    }
    Err(Fault::new("no free loopback port"))
}

fn is_free(port: u16) -> bool {
    let Ok(listener) = TcpListener::bind(loopback(port)) else { return false };
    // Dropping the socket is not enough: a concurrently forked child shares it until `exec`.
    let _ = shutdown(&listener, Shutdown::Both);
    true
}

/// Calls `start` with a free port, and retries with another if the address is in use.
///
/// # Errors
/// If no port is free, or `start` fails. An address conflict is only returned after five attempts.
pub fn on_free_port<T>(mut start: impl FnMut(u16) -> Result<T>) -> Result<T> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match start(free_port()?) {
            Err(error) if error.is_address_in_use() && attempts < MAX_STARTS => {}
            outcome => return outcome,
        }
    }
}
