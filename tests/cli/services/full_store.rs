//! An operator can find and release a lock while the store accepts no new ones.

use conformance_tests::servers::{Etcd, Redis};

use super::Cli;
use crate::sandbox::wait_until;

fn check_commands(url: &str, fill: impl FnOnce()) {
    let cli = Cli::new(url);
    let (_job, fence) = cli.hold("held");
    // Redis stores the fencing token after the grant, which a full server would refuse.
    wait_until("the fencing token is stored", || {
        cli.expect(0, &["inspect", "--json", "held"]).stdout.contains(&format!("\"fence\":{fence}"))
    });
    fill();
    cli.expect(69, &["run", "--no-wait", "other", "--", "true"]);
    cli.expect(0, &["inspect", "held"]);
    assert!(cli.expect(0, &["list"]).stdout.contains("\nheld "));
    cli.expect(0, &["release", "--fence", &fence.to_string(), "held"]);
    cli.expect(1, &["inspect", "held"]);
}

#[test]
fn etcd() {
    let server = Etcd::builder().arg("--quota-backend-bytes=1000000").start().unwrap();
    check_commands(&format!("etcd://{}", server.address()), || {
        wait_until("etcd is out of space", || server.put("fill", vec![0; 300_000], 0).is_err());
        wait_until("the alarm is raised", || server.put("small", "", 0).is_err());
    });
}

#[test]
fn redis() {
    let server = Redis::start().unwrap();
    check_commands(&format!("redis://{}", server.address()), || {
        server.command(&["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    });
}

/// A replica also accepts no new locks, but its data may be outdated.
#[test]
fn a_replica_is_not_taken_for_a_full_store() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    let url = format!("redis://{}", replica.address());
    for args in [&["inspect", "key"][..], &["list"]] {
        Cli::new(&url).expect(69, args);
    }
}
