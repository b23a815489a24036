//! Opens TCP and Unix sockets.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_ok;
use lockkit_core::url::Address;
use redis::RedisResult;
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};

/// The idle time after which TCP keepalive probes start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// A byte stream of any transport.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(super) async fn connect_tcp(address: &Address) -> RedisResult<TcpStream> {
    let resolved = lookup_host((address.host.as_str(), address.port)).await?;
    let streams = resolved.map(|socket_address| TcpStream::connect(socket_address).boxed());
    let streams = streams.collect::<Vec<_>>();
    if streams.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "the host name resolved to no addresses",
        )
        .into());
    }
    let (stream, _) = select_ok(streams).await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&keepalive())?;
    Ok(stream)
}

/// Firewalls and NAT gateways can silently drop a connection that is idle for minutes.
fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_IDLE / 3)
}

/// May block while the kernel looks up `path`.
#[cfg(unix)]
pub(super) async fn connect_unix(path: &Path) -> RedisResult<Box<dyn Stream>> {
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

#[cfg(not(unix))]
pub(super) async fn connect_unix(_: &Path) -> RedisResult<Box<dyn Stream>> {
    Err((redis::ErrorKind::InvalidClientConfig, "this platform has no Unix sockets").into())
}

/// Whether `address` responds to an unencrypted `PING` as a Redis server does.
pub(super) async fn speaks_plain_text(address: &Address) -> bool {
    let Ok(stream) = connect_tcp(address).await else {
        return false;
    };
    if stream.writable().await.and_then(|()| stream.try_write(b"PING\r\n")).is_err() {
        return false;
    }
    let mut first = [0];
    stream.peek(&mut first).await.is_ok() && matches!(first, [b'+' | b'-'])
}
