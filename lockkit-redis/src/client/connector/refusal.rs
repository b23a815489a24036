//! Captures the error with which a server refuses a connection.
//!
//! Such a server sends one error reply and closes the connection. The handshake of the `redis` crate
//! expects a reply to each of its commands, so it would report only the closed connection.
//!
//! Over TLS, the error cannot name `maxclients` as the cause.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use redis::{RedisError, parse_redis_value};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket::Stream;

/// How the refusals start. Any other error is the reply to a command of the handshake, and does not
/// explain why the connection was closed.
const REFUSALS: [&[u8]; 2] = [b"-ERR max number of clients", b"-DENIED "];

/// The refusal that a connection has received, if any.
#[derive(Debug, Clone, Default)]
pub(super) struct Refusal(Arc<OnceLock<RedisError>>);

impl Refusal {
    /// Returns `stream` with an observer of its first read.
    pub(super) fn watch(&self, stream: Box<dyn Stream>) -> Watched {
        Watched { stream, refusal: Some(self.clone()) }
    }

    pub(super) fn get(&self) -> Option<RedisError> {
        self.0.get().cloned()
    }

    fn record(&self, received: &[u8]) {
        if !REFUSALS.iter().any(|start| received.starts_with(start)) {
            return;
        }
        // A long reply may be incomplete.
        let line = received.split(|byte| *byte == b'\r').next().unwrap_or_default();
        if let Ok(redis::Value::ServerError(error)) = parse_redis_value(&[line, b"\r\n"].concat()) {
            self.0.get_or_init(|| error.into());
        }
    }
}

pub(super) struct Watched {
    stream: Box<dyn Stream>,
    /// `None` after the first read.
    refusal: Option<Refusal>,
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if let Some(refusal) = self.refusal.take() {
            refusal.record(buf.filled());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
