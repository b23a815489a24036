//! Requests a server's status report.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The only four-letter command that is enabled by default. It is sent to the client port and needs
/// no session.
const STATUS_COMMAND: &[u8] = b"srvr";

const MAX_RESPONSE_LEN: u64 = 16 * 1024;

/// Returns `None` if the server does not respond within `limit`.
pub(crate) async fn fetch(address: &str, limit: Duration) -> Option<String> {
    let request = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(STATUS_COMMAND).await?;
        let mut response = Vec::new();
        stream.take(MAX_RESPONSE_LEN).read_to_end(&mut response).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&response).into_owned())
    };
    timeout(limit, request).await.ok()?.ok()
}
