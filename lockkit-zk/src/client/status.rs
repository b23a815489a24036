//! Requests a server's status report.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The only four-letter command that is enabled by default.
pub(crate) const SUMMARY: &str = "srvr";

/// The command for all metrics, which `4lw.commands.whitelist` must allow.
pub(crate) const METRICS: &str = "mntr";

const MAX_RESPONSE_LEN: u64 = 256 * 1024;

/// Sends a four-letter command to the client port, which needs no session. Returns `None` if the
/// server does not respond within `limit`.
pub(crate) async fn fetch(address: &str, command: &str, limit: Duration) -> Option<String> {
    let request = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(command.as_bytes()).await?;
        let mut response = Vec::new();
        stream.take(MAX_RESPONSE_LEN).read_to_end(&mut response).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&response).into_owned())
    };
    timeout(limit, request).await.ok()?.ok()
}
