//! A store that breaks its guarantees exits with 2.

use std::time::Duration;

use conformance_tests::servers::Redis;
use lockkit_measure::proxy::{Filter, Item, Proxy, Toward};

use super::Run;

/// Makes Redis store a TTL of 2.1 s where the client requests 3 s. Renewals come every second, so
/// they hide the bug until they stop.
#[derive(Debug)]
struct ShortenTtl;

impl Filter for ShortenTtl {
    fn receive(&mut self, toward: Toward, bytes: &[u8], _: bool) -> Vec<(Item, Duration)> {
        const REQUESTED: &[u8] = b"$4\r\n3000\r\n";
        let mut bytes = bytes.to_vec();
        // Small requests arrive in one piece over loopback.
        while toward == Toward::Server
            && let Some(at) = bytes.windows(REQUESTED.len()).position(|part| part == REQUESTED)
        {
            bytes[at..at + REQUESTED.len()].copy_from_slice(b"$4\r\n2100\r\n");
        }
        vec![(Item::Bytes(bytes), Duration::ZERO)]
    }
}

#[test]
fn a_lease_that_ends_before_the_deadline_exits_with_2() {
    let server = Redis::start().unwrap();
    let relay = Proxy::start_filtered(0, vec![server.address()], || ShortenTtl).unwrap();
    let url = format!("redis://{}", relay.address());
    let run = Run::expect(2, "3s", &["--faults", "--fault", "none=true", &url]);
    run.survived("none");
    let trial = run.tested("partition");
    assert_eq!(trial["violation"], true, "{trial}");
    assert!(trial["two_holders_ms"].as_u64() > Some(0), "{trial}");
    assert_eq!(trial["notified_first"], false, "{trial}");
    assert!(trial["stale_writes"].as_u64() > Some(0), "{trial}");
    assert_eq!(trial["stale_writes_rejected"], trial["stale_writes"], "{trial}");
    assert!(run.output.stderr.contains("safety violation"), "{}", run.output.stderr);
}
