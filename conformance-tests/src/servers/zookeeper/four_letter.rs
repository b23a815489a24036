//! ZooKeeper's four-letter admin commands. They need no session, and the server closes the
//! connection after responding.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use super::Zookeeper;
use crate::servers::{Result, ServerError};

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Short, because a server that is still starting accepts some connections but never responds on
/// them.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(300);

/// Part of the response of a server that is running but not serving requests.
const NOT_SERVING: &str = "not currently serving";

/// Sends one command and returns the complete response.
pub(super) fn query(address: SocketAddr, word: &str, timeout: Duration) -> Result<String> {
    let response =
        round_trip(address, word, timeout).map_err(|e| ServerError::from(e).during(word))?;
    if response.contains(NOT_SERVING) {
        return Err(ServerError::new(response.trim_end()).during(word));
    }
    Ok(response)
}

fn round_trip(address: SocketAddr, word: &str, timeout: Duration) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(word.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Checks that the server at `address` is serving requests and uses `data_dir`.
pub(super) fn check_serves(address: SocketAddr, data_dir: &Path) -> Result<()> {
    let configured = query(address, "conf", STARTUP_TIMEOUT)?;
    if !configured.contains(&*data_dir.to_string_lossy()) {
        return Err(ServerError::new(format!("another server is using the port: {configured}")));
    }
    query(address, "srvr", STARTUP_TIMEOUT).map(drop)
}

impl Zookeeper {
    /// Runs a four-letter command, such as `srvr`, `mntr`, `dump` or `wchp`, and returns the
    /// response.
    ///
    /// # Errors
    /// If the server is not serving or does not respond within 10 s.
    pub fn four_letter_command(&self, word: &str) -> Result<String> {
        query(self.admin_address, word, TIMEOUT)
    }
}
