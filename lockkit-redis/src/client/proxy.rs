//! Recognizes a proxy that supports too few commands, such as twemproxy.
//!
//! Such a proxy closes the connection instead of sending an error reply, which looks like a
//! temporary failure.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use lockkit_core::support::{ErrorClass, Outcome};
use lockkit_core::url::Address;
use redis::RedisError;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::error::BackendError;

/// Limits how long the check can delay the original error.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Replaces the `error` of a handshake with a permanent one if `address` is such a proxy.
pub(super) async fn explain(address: &Address, error: BackendError) -> BackendError {
    let source = error.source().and_then(|source| source.downcast_ref::<RedisError>());
    let was_closed = source
        .is_some_and(|source| source.is_connection_dropped() && !source.is_connection_refusal());
    // The address of a Unix socket has port 0.
    let is_suspect = was_closed && address.port != 0;
    if !is_suspect || !matches!(timeout(TIMEOUT, closes_on_time(address)).await, Ok(Ok(true))) {
        return error;
    }
    let text = format!(
        "{address} responds to `PING` but closes the connection on `TIME`, which locks require; \
         it is probably a proxy such as twemproxy, so connect to Redis directly or through a TCP \
         proxy"
    );
    BackendError::new(ErrorClass::Configuration, Outcome::NotSent, text)
}

/// Sends no credentials, because Redis replies to both commands without them, if only with an
/// error.
async fn closes_on_time(address: &Address) -> io::Result<bool> {
    let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
    let pong = exchange(&stream, b"*1\r\n$4\r\nPING\r\n").await?;
    // After other errors, such as one about too many clients, Redis closes the connection too.
    if !pong.starts_with(b"+PONG") && !pong.starts_with(b"-NOAUTH") {
        return Ok(false);
    }
    Ok(exchange(&stream, b"*1\r\n$4\r\nTIME\r\n").await?.is_empty())
}

/// Returns the start of the reply, which is empty if the peer closed the connection.
async fn exchange(stream: &TcpStream, command: &[u8]) -> io::Result<Vec<u8>> {
    stream.writable().await?;
    stream.try_write(command)?;
    let mut reply = vec![0; 256];
    stream.peek(&mut reply).await?;
    let length = stream.try_read(&mut reply)?;
    reply.truncate(length);
    Ok(reply)
}
