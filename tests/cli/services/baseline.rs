//! `compare --baseline` detects a slower or less safe service, and accepts an unchanged one.

use std::time::Duration;

use conformance_tests::servers::{Action, Proxy, Redis, Rule, Toward};

use super::Cli;

/// The delay of each response. On a busy machine, waiting for a CPU adds about 20 ms to every
/// cycle, which would hide the doubling of a short one.
const LATENCY: Duration = Duration::from_millis(60);

/// The limit of one comparison. A failure is measured three times.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(120);

/// A cycle takes two responses, so adding twice the latency doubles its cost.
#[test]
#[ignore = "full tier: slow"]
fn a_doubled_cost_is_a_regression() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    proxy.delay(Toward::Client, LATENCY);
    let cli = Cli::new("");
    let url = format!("redis://{}", proxy.address());
    let args = ["compare", "--duration", "900ms", "--tasks", "2", "--workload", "uncontended"];
    let compare = |code, flags: [&str; 2]| {
        let output = cli.start(&[&args[..], &flags, &[&*url]].concat()).wait_up_to(COMPARE_TIMEOUT);
        assert_eq!(output.code, Some(code), "{output:?}");
    };
    compare(0, ["--json", "baseline"]);
    compare(0, ["--baseline", "baseline"]);
    // An acquire sends TIME for its fencing token, but the baseline operation does not.
    let slower = proxy.rule(Rule::requests("TIME").act(Action::Delay(LATENCY * 2)));
    compare(1, ["--baseline", "baseline"]);
    assert!(slower.count() > 0);
    proxy.clear_rules();
    compare(0, ["--baseline", "baseline"]);
}

/// The raw commands are slower too, so the cost does not change.
#[test]
fn a_slower_store_is_reported_and_can_fail_the_run() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    let cli = Cli::new("");
    let url = format!("redis://{}", proxy.address());
    let args =
        "compare --duration 300ms --tasks 2 --workload uncontended --max-regression 1000000%";
    let compare = |code, flags: &str| {
        let args: Vec<_> = args.split(' ').chain(flags.split(' ')).chain([&*url]).collect();
        let output = cli.start(&args).wait_up_to(COMPARE_TIMEOUT);
        assert_eq!(output.code, Some(code), "{output:?}");
        output.stdout
    };
    compare(0, "--json baseline");
    proxy.delay(Toward::Client, LATENCY);
    let report = compare(0, "--baseline baseline --max-slowdown 1000000");
    assert!(report.contains("times slower") && !report.contains("No regression"), "{report}");
    compare(1, "--baseline baseline --max-slowdown 2");
}

/// A distant Redis is slower than a local SQLite, although its cost is lower.
#[test]
fn a_service_that_moves_between_redis_and_sqlite_is_compared_by_its_rate() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    proxy.delay(Toward::Client, LATENCY);
    let cli = Cli::new("");
    let redis = format!("stock=redis://{}", proxy.address());
    let sqlite = "stock=sqlite:locks.db";
    let compare = |flags: [&str; 3]| {
        let args = "compare --duration 900ms --tasks 2 --workload contended".split(' ');
        cli.start(&args.chain(flags).collect::<Vec<_>>()).wait_up_to(COMPARE_TIMEOUT)
    };
    for (before, now, is_slower) in [(&*redis, sqlite, false), (sqlite, &*redis, true)] {
        assert_eq!(compare(["--json", "baseline", before]).code, Some(0));
        let report = compare(["--baseline", "baseline", now]).stdout;
        assert!(report.contains("On another backend"), "{report}");
        assert_eq!(report.contains("SLOWER"), is_slower, "{report}");
    }
}

#[test]
fn a_new_warning_is_less_safe_and_reports_omit_the_address_and_password() {
    let server = Redis::start().unwrap();
    server.command(&["ACL", "SETUSER", "app", "on", ">s3cret", "~*", "&*", "+@all"]).unwrap();
    let cli = Cli::new("");
    let address = server.address().to_string();
    let url = format!("cache=redis://app:s3cret@{address}?acknowledge=eviction");
    let args =
        "compare --duration 100ms --tasks 2 --workload uncontended --max-regression 1000000%";
    let compare = |code, flags: &str| {
        let args: Vec<_> = args.split(' ').chain(flags.split(' ')).chain([&*url]).collect();
        cli.expect(code, &args)
    };
    compare(0, "--json baseline");
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).unwrap();
    let output = compare(1, "--baseline baseline --json json --markdown md --html html");
    let message = "less safe than the baseline: cache: new `backend` warning: the server evicts";
    assert!(output.stderr.contains(message), "{output:?}");
    assert!(!output.stderr.contains("measuring again"), "{output:?}");
    let files = ["json", "md", "html"].map(|name| cli.sandbox.read(name));
    for report in &files {
        for part in ["server 1", "a primary with 0 replicas", "appendonly", "allkeys-lru"] {
            assert!(report.contains(part), "{part}: {report}");
        }
    }
    assert!(output.stdout.contains("allkeys-lru"), "{output:?}");
    for report in files.iter().chain([&output.stdout]) {
        assert!(!report.contains("s3cret") && !report.contains(&address), "{report}");
    }
}
