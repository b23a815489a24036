//! Overflow of a lock node's 32-bit sequence counter.

use std::path::{Path, PathBuf};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Data, Zookeeper};
use lockkit_core::LockExt;

use super::fixture::*;

const KEY: &str = "overflow";

/// The sequence numbers that remain before the overflow.
const REMAINING: i32 = 3;

/// After 2^31 claims the server repeats the last sequence number, so `czxid` must decide the order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exclusion_and_fifo_order_survive_sequence_overflow() {
    let server = Zookeeper::start().unwrap();
    server.create(&format!("/{KEY}"), "").unwrap();
    // A server writes a snapshot when it starts.
    server.process().restart(Data::Kept).unwrap();
    server.process().kill().unwrap();
    set_next_sequence(server.process().launch().data().as_ref(), i32::MAX - REMAINING);
    server.process().start_again(Data::Kept).unwrap();

    let clients = [(); 3].map(|()| client(&[server.address()], "poll_min=60s&poll_max=60s"));
    let mut guard = must_acquire(&clients[0], KEY).await;
    let mut waiters = std::collections::VecDeque::new();
    for n in 1..9 {
        waiters.push_back(tokio::spawn(clients[n % 3].acquire(waiting_request(KEY))));
        eventually(Strict(TIMEOUT), "the waiter is queued", || {
            server.nodes(&format!("/{KEY}")).unwrap().len() == n + 1
        })
        .await;
    }
    let last = format!("-{:010}", i32::MAX);
    let nodes = server.nodes(&format!("/{KEY}")).unwrap();
    assert!(nodes.iter().filter(|node| node.ends_with(&last)).count() > 2, "{nodes:?}");
    while let Some(next) = waiters.pop_front() {
        assert!(clients[0].try_acquire(KEY).await.unwrap().is_none());
        let fence = guard.fence();
        guard.release().await.unwrap();
        guard = within(TIMEOUT, "the next waiter acquires", next).await.unwrap().unwrap();
        assert!(guard.fence() > fence);
        assert!(waiters.iter().all(|waiter| !waiter.is_finished()), "two holders");
    }
    guard.release().await.unwrap();
}

/// Patches the lock node's sequence counter (`cversion`) in the newest snapshot.
fn set_next_sequence(data: &Path, sequence: i32) {
    let file = newest_snapshot(&data.join("version-2"));
    let mut bytes = std::fs::read(&file).unwrap();
    let text = |text: &str| [&(text.len() as u32).to_be_bytes()[..], text.as_bytes()].concat();
    let path = text(&format!("/{KEY}"));
    let offset = bytes.windows(path.len()).position(|part| part == path).unwrap() + path.len();
    // Skip the fields after the path: empty data, ACL id, two zxids, two timestamps and version.
    let offset = offset + 4 + 8 + 4 * 8 + 4;
    bytes[offset..offset + 4].copy_from_slice(&sequence.to_be_bytes());
    // Update both checksums. Each is followed by a slash, and the second covers the first.
    let terminator = text("/");
    for end in [bytes.len() - 46, bytes.len() - 13] {
        assert_eq!(bytes[end + 8..end + 13], terminator);
        let checksum = u64::from(adler32(&bytes[..end])).to_be_bytes();
        bytes[end..end + 8].copy_from_slice(&checksum);
    }
    std::fs::write(file, bytes).unwrap();
}

fn newest_snapshot(directory: &Path) -> PathBuf {
    let zxid = |path: &PathBuf| {
        let zxid = path.file_name()?.to_str()?.strip_prefix("snapshot.")?.to_owned();
        u64::from_str_radix(&zxid, 16).ok()
    };
    let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| zxid(path).is_some()).max_by_key(zxid).unwrap()
}

fn adler32(bytes: &[u8]) -> u32 {
    let (a, b) = bytes.iter().fold((1, 0), |(a, b), byte| {
        let a = (a + u32::from(*byte)) % 65521;
        (a, (b + a) % 65521)
    });
    b << 16 | a
}
