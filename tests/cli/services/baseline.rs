//! `compare --baseline` detects a real regression and accepts an unchanged service.

use std::time::Duration;

use conformance_tests::servers::{Action, Proxy, Redis, Rule, Toward};

use super::Cli;

/// The delay of each response. On a busy machine, waiting for a CPU adds about 20 ms to every
/// cycle, which would hide the doubling of a short one.
const LATENCY: Duration = Duration::from_millis(60);

/// A cycle takes two responses, so adding twice the latency doubles its cost.
#[test]
fn a_doubled_cost_is_a_regression() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    proxy.delay(Toward::Client, LATENCY);
    let cli = Cli::new("");
    let url = format!("redis://{}", proxy.address());
    let args = ["compare", "--duration", "900ms", "--tasks", "2", "--workload", "uncontended"];
    let compare = |code, flags: [&str; 2]| {
        cli.expect(code, &[&args[..], &flags, &[&*url]].concat());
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
