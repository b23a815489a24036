//! Checks whether an application's tokio runtime can drive a connection.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tokio::runtime::Handle;

/// Returns whether `runtime` has I/O and timers enabled. Call it once, before opening a connection
/// on an application's runtime.
///
/// Tokio has no API that reports this, and panics when a disabled driver is used. This function
/// catches that panic, which the process's panic hook still sees. With `panic = "abort"`, it always
/// returns `true`.
pub fn can_drive_connections(runtime: &Handle) -> bool {
    if cfg!(panic = "abort") {
        return true;
    }
    // An I/O error, such as a lack of descriptors, says nothing about the runtime.
    catch_unwind(AssertUnwindSafe(|| use_drivers(runtime))).is_ok()
}

fn use_drivers(runtime: &Handle) -> io::Result<()> {
    let _context = runtime.enter();
    drop(tokio::time::sleep(Duration::ZERO));
    // The sockets are only registered, and carry no traffic.
    #[cfg(unix)]
    let registered = tokio::net::UnixStream::pair();
    #[cfg(not(unix))]
    let registered = std::net::UdpSocket::bind("127.0.0.1:0").and_then(|socket| {
        socket.set_nonblocking(true)?;
        tokio::net::UdpSocket::from_std(socket)
    });
    registered.map(drop)
}
