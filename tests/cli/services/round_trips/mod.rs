//! How many round trips a new process waits for. `docs/reference/performance.md` has the counts.

mod counter;
mod recipes;

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::servers::{Etcd, MariaDb, Postgres, Redis, Zookeeper};

use self::counter::Counter;
use super::Cli;
use crate::sandbox::wait_until;

/// The delays of the responses, in milliseconds. On a busy machine, an action can be so late that it
/// looks like a consequence of an unrelated response, so a count that is too high is repeated with the
/// next delay. No delay can hide a round trip.
const LATENCIES: [u64; 3] = [100, 300, 900];

const JOBS: usize = 50;

fn count(url: &str, server: SocketAddr, args: &[&str], latency: Duration) -> u32 {
    let counter = Counter::start(url, server, latency);
    Cli::new(&counter.url).expect(0, args);
    wait_until("it has disconnected", || counter.is_disconnected());
    counter.at_last_action()
}

fn job<'a>(period: &'a str, key: &'a str) -> [&'a str; 6] {
    ["run", "--once-per", period, key, "--", "true"]
}

/// `plain` is the limit for a command that is not a job.
fn check(url: &str, server: SocketAddr, plain: u32) {
    let cli = Cli::new(url);
    for number in 0..JOBS {
        cli.expect(0, &job("1d", &format!("job{number}")));
    }
    cli.expect(0, &job("1ms", "due"));
    assert_eq!(cli.expect(0, &["jobs", "--json", "job"]).stdout.lines().count(), JOBS);
    for (args, limit) in [
        (&["run", "key", "--", "true"][..], plain),
        (&job("1ms", "due"), plain + 7),
        (&job("1d", "job0"), plain + 2),
        (&["jobs", "job"], plain + 30),
    ] {
        let mut counted = 0;
        for latency in LATENCIES {
            counted = count(url, server, args, Duration::from_millis(latency));
            if counted <= limit {
                break;
            }
        }
        // `--nocapture` shows the counts.
        println!("{url}: {}: {counted} round trips", args.join(" "));
        // Every command needs a check of the store and a request of its own.
        assert!((2..=limit).contains(&counted), "{args:?}: {counted} round trips, not {limit}");
    }
}

#[test]
fn redis() {
    let server = Redis::start().unwrap();
    check(&format!("redis://{}", server.address()), server.address(), 7);
}

#[test]
fn etcd() {
    let server = Etcd::start().unwrap();
    check(&format!("etcd://{}", server.address()), server.address(), 5);
}

#[test]
fn zookeeper() {
    let server = Zookeeper::start().unwrap();
    let url = format!("zk://{}", server.address());
    check(&url, server.address(), 6);

    let last_transaction = || {
        let status = server.four_letter_command("srvr").unwrap();
        let id = status.lines().find_map(|line| line.strip_prefix("Zxid: 0x")).unwrap();
        usize::from_str_radix(id, 16).unwrap()
    };
    let before = last_transaction();
    Cli::new(&url).expect(0, &["jobs", "job"]);
    let logged = last_transaction() - before;
    assert!(logged < JOBS / 2, "{logged} transactions for {JOBS} jobs");
}

#[test]
fn postgres() {
    let server = Postgres::start().unwrap();
    check(&format!("{}?sslmode=disable", server.url()), server.address(), 9);
}

#[test]
fn mariadb() {
    let server = MariaDb::start().unwrap();
    check(&format!("{}?sslmode=disable", server.url()), server.address(), 14);
}
