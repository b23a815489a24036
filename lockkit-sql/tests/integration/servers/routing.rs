//! Proxies that send reads and writes to different sessions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::{Deadline, DistributedLock, LockExt, Mode, Renewal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, try_once};

/// Starts a proxy that opens two sessions for each client. While `splits` is set, it sends
/// unprepared `SELECT` statements to the second one, and ignores routing hints. Returns its URL.
async fn splitting_proxy(db: &Db, splits: Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = db.address();
    let is_mysql = matches!(db, Db::MariaDb(_));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, server, is_mysql, Arc::clone(&splits)));
        }
    });
    format!("{}?sslmode=disable", db.url().replace(&server.to_string(), &address.to_string()))
}

/// Returns the next bytes, or `None` at the end of the stream.
async fn receive(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(1 << 16);
    (stream.read_buf(&mut bytes).await.ok()? > 0).then_some(bytes)
}

/// In both protocols, the text of a simple query starts at the sixth byte.
fn is_select(request: &[u8], is_mysql: bool) -> bool {
    let is_simple_query = if is_mysql { request.get(4) == Some(&3) } else { request[0] == b'Q' };
    let text = String::from_utf8_lossy(request.get(5..).unwrap_or_default());
    is_simple_query
        && text.trim_start_matches("/*NO LOAD BALANCE*/").trim_start().starts_with("SELECT")
}

async fn relay(
    mut client: TcpStream,
    server: SocketAddr,
    is_mysql: bool,
    splits: Arc<AtomicBool>,
) -> Option<()> {
    let mut writer = TcpStream::connect(server).await.ok()?;
    let mut reader = TcpStream::connect(server).await.ok()?;
    client.set_nodelay(true).ok()?;
    if is_mysql {
        client.write_all(&receive(&mut writer).await?).await.ok()?;
        receive(&mut reader).await?;
    }
    // Without a password, the same message logs in twice.
    let login = receive(&mut client).await?;
    reader.write_all(&login).await.ok()?;
    while !(receive(&mut reader).await?.ends_with(b"Z\0\0\0\x05I") || is_mysql) {}
    writer.write_all(&login).await.ok()?;
    loop {
        tokio::select! {
            request = receive(&mut client) => {
                let request = request?;
                let is_read = splits.load(Ordering::SeqCst) && is_select(&request, is_mysql);
                let session = if is_read { &mut reader } else { &mut writer };
                session.write_all(&request).await.ok()?;
            }
            response = receive(&mut writer) => client.write_all(&response?).await.ok()?,
            response = receive(&mut reader) => client.write_all(&response?).await.ok()?,
        }
    }
}

/// The lock's own session would stay idle, and the server would end it after one TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_session_cannot_renew_a_lock() {
    for db in Db::start_both() {
        for strategy in ["for-update", "advisory"] {
            let splits = Arc::<AtomicBool>::default();
            let url = splitting_proxy(&db, Arc::clone(&splits)).await;
            let lock = client(&format!("{url}&strategy={strategy}"));
            let mut holder = lock.contend(claim(KEY, Mode::Exclusive, Duration::from_secs(600)));
            try_once(&mut holder).await.unwrap();
            assert!(
                matches!(holder.renew(Deadline::after(OP_TIMEOUT)).await, Ok(Renewal::Extended(_))),
                "{url}"
            );
            splits.store(true, Ordering::SeqCst);
            let renewal = holder.renew(Deadline::after(OP_TIMEOUT)).await;
            assert!(matches!(renewal, Ok(Renewal::Gone)), "renewed by another session: {url}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_connection_held_locks_are_refused_if_reads_go_elsewhere() {
    for db in Db::start_both() {
        let url = splitting_proxy(&db, Arc::new(AtomicBool::new(true))).await;
        for strategy in STRATEGIES {
            let lock = client(&format!("{url}&strategy={strategy}"));
            let result = lock.try_acquire(generous_request(strategy)).await;
            if matches!(strategy, "table" | "version") {
                result.unwrap().unwrap().extend().await.unwrap();
            } else {
                let error = result.expect_err(strategy).to_string();
                assert!(error.contains("another session"), "{strategy}: {error}");
            }
        }
    }
}
