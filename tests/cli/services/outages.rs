//! Servers that become unresponsive or lose data while lockkit is running.

use conformance_tests::servers::Redis;

use super::Cli;
use crate::sandbox::wait_until;

#[test]
fn watch_continues_after_an_outage() {
    let server = Redis::start().unwrap();
    let url = format!("redis://{}?op_timeout=1s", server.address());
    let cli = Cli::new(&url);
    let watch = cli.start(&["watch", "--every", "20ms", "key"]);
    let wait_for_line = |count: usize, expected: &str| {
        wait_until(expected, || {
            let lines = watch.stdout();
            lines.lines().count() == count
                && lines.lines().all(|line| line.len() > 20)
                && lines.lines().last().is_some_and(|line| line.contains(expected))
        });
    };
    wait_for_line(1, " free");
    server.process().stop().unwrap();
    wait_for_line(2, " unknown: unavailable");
    server.process().resume().unwrap();
    wait_for_line(3, " free");
}

#[test]
fn compare_fails_if_the_store_loses_claims() {
    let server = Redis::start().unwrap();
    let url = format!("redis://{}", server.address());
    let cli = Cli::new("");
    let mut job = cli.start(&["compare", "--duration", "1m", "--workload", "contended", &url]);
    while !job.has_exited() {
        server.command(&["FLUSHALL"]).unwrap();
    }
    let output = job.wait();
    assert!(matches!(output.code, Some(2 | 76)), "{output:?}");
    assert!(
        output.code == Some(2) || output.stderr.starts_with("lockkit: redis: "),
        "{}",
        output.stderr
    );
}
