//! Allocates free loopback ports.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use lockkit_core::support::Mutex;
use rustix::net::{Shutdown, shutdown};

use super::{Result, ServerError};

/// Below the ephemeral port range. Otherwise an outgoing connection could take the port of a server
/// that a test has killed and will restart.
const RANGE: Range<u16> = 10_000..20_000;

/// How many ports a process reserves at a time.
const BLOCK_SIZE: u16 = 50;

/// How many ports [`on_free_port`] tries.
const MAX_STARTS: usize = 5;

static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());

/// Returns each port only once, and none that another allocator has reserved, because the server on
/// an unbound port may only be down temporarily.
struct Allocator {
    /// A UDP socket on the first port of each reserved block. It leaves the TCP port free, and the
    /// kernel closes it when the process exits.
    reservations: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl Allocator {
    const fn new() -> Self {
        Self { reservations: Vec::new(), unused: 0..0 }
    }

    fn allocate(&mut self) -> Option<u16> {
        loop {
            match self.unused.find(|port| is_free(*port) && is_free(port + 10_000)) {
                Some(port) => return Some(port),
                None => self.reserve_block()?,
            }
        }
    }

    fn reserve_block(&mut self) -> Option<()> {
        let mut starts: Vec<_> = RANGE.step_by(BLOCK_SIZE.into()).collect();
        fastrand::shuffle(&mut starts);
        let reserve = |start| Some((start, UdpSocket::bind(loopback(start)).ok()?));
        let (start, reservation) = starts.into_iter().find_map(reserve)?;
        self.reservations.push(reservation);
        self.unused = start..start + BLOCK_SIZE;
        Some(())
    }
}

pub(super) fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns a free TCP port on 127.0.0.1 that no running test process has allocated before. The port
/// 10,000 above it is also free, for servers that need two.
///
/// An unrelated process can still take the port before it is bound; see [`on_free_port`].
///
/// # Errors
/// If no port is free.
pub fn free_port() -> Result<u16> {
    ALLOCATOR.lock().allocate().ok_or_else(|| ServerError::new("no free loopback port"))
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

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn allocators_never_return_the_same_port() {
        let mut allocators = [(); 30].map(|()| Allocator::new());
        let mut ports = HashSet::new();
        for _ in 0..=BLOCK_SIZE {
            for allocator in &mut allocators {
                assert!(ports.insert(allocator.allocate().unwrap()));
            }
        }
    }
}
