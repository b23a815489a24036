//! A selling process. It knows nothing of migrations, and only calls `connect` with its URL.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit::{BootInstant, DistributedLock, Guard, LockExt};
use tokio::runtime::Runtime;

const URL: &str = "SELLER_URL";
const STOCKROOM: &str = "SELLER_STOCKROOM";

/// The seller runs until its standard input delivers a byte or closes.
pub(super) fn command(url: &str, stockroom: SocketAddr) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let (_, module) = module_path!().split_once("::").unwrap();
    command.args([&format!("{module}::main"), "--exact", "--ignored", "--nocapture"]);
    command.env(URL, url).env(STOCKROOM, stockroom.to_string()).stdin(Stdio::piped());
    command
}

#[test]
#[ignore = "not applicable: the entry point of a child process"]
fn main() {
    let Ok(url) = std::env::var(URL) else { return };
    let runtime = Runtime::new().unwrap();
    let lock = runtime.block_on(lockkit::connect(&url)).unwrap();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| runtime.block_on(sell(&*lock, &stop)));
        }
        let _ = std::io::stdin().read(&mut [0]);
        stop.store(true, Ordering::Relaxed);
    });
    assert!(runtime.block_on(lock.close(Duration::from_secs(10))), "the clean-up did not finish");
}

async fn sell(lock: &dyn DistributedLock, stop: &AtomicBool) {
    let stream = TcpStream::connect(std::env::var(STOCKROOM).unwrap()).unwrap();
    stream.set_nodelay(true).unwrap();
    let mut stockroom = BufReader::new(stream);
    while !stop.load(Ordering::Relaxed) {
        let guard = match lock.acquire("stock").await {
            // A pause can outlast a grant that has not been received yet.
            Err(lockkit::Error::NotAcquired(_)) => continue,
            guard => guard.unwrap(),
        };
        // The write is sent even after a loss, so that only the fencing token protects the stock.
        if let Some(stock) = request(&mut stockroom, "read", &guard, 0) {
            tokio::time::sleep(Duration::from_millis(2)).await;
            request(&mut stockroom, "write", &guard, stock - 1);
        }
        let _ = guard.release().await;
    }
}

fn request(
    stockroom: &mut BufReader<TcpStream>,
    verb: &str,
    guard: &Guard,
    stock: u64,
) -> Option<u64> {
    let fence = guard.fence().unwrap();
    let deadline = guard.deadline().map_or(0, BootInstant::as_nanos);
    let line = format!("{verb} {} {fence} {deadline} {stock}\n", std::process::id());
    stockroom.get_mut().write_all(line.as_bytes()).unwrap();
    let mut response = String::new();
    stockroom.read_line(&mut response).unwrap();
    response.trim().parse().ok()
}
