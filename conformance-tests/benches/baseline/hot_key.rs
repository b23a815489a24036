//! Measures whether clients starve while they compete for one key.

use std::time::Duration;

use lockkit_core::LockExt;
use lockkit_measure::{HotKey, Violations};

use crate::store::{self, Options, Store};
use crate::target;

const CLIENTS: usize = 8;

/// Twice the acquire timeout, so that a starving client reaches it.
const DEFAULT_DURATION: Duration = Duration::from_secs(10);

const WARM_UP: Duration = Duration::from_millis(500);

/// How long one client runs alone. A lock that never changes hands would reach the same rate.
const REFERENCE_DURATION: Duration = Duration::from_secs(2);

pub(crate) async fn run(options: &Options) {
    let workload = HotKey::default();
    let time = options.duration.unwrap_or(DEFAULT_DURATION);
    let HotKey { hold, timeout } = workload;
    println!("{CLIENTS} clients on one key for {time:?}: {hold:?} hold, {timeout:?} timeout");
    options.for_each_store(async |store| measure(store, workload, time).await).await;
}

async fn measure(store: &Store, workload: HotKey, time: Duration) {
    println!("\n{}", store.name);
    let clients = store::clients(&store.url, CLIENTS);
    let run = async |count: usize, time| {
        let results = workload.run(&clients[..count], time).await.expect("the workload failed");
        assert_eq!(results.faults, Violations::default(), "safety violation during the benchmark");
        results
    };
    run(CLIENTS, WARM_UP).await;
    let alone = run(1, REFERENCE_DURATION).await.rate();
    let results = run(CLIENTS, time).await;
    let rate = results.rate();
    let wait = results.longest_wait;
    let index = results.fairness();
    let rate_target = format!("at least {:.0}, 80 % of one client's {alone:.0}", alone * 0.8);
    target::print("grants/s", &format!("{rate:.0}"), Some((&rate_target, rate >= alone * 0.8)));
    target::print("timeouts", &results.timeouts.to_string(), Some(("none", results.timeouts == 0)));
    let is_short = wait < Duration::from_secs(1);
    target::print("longest wait", &format!("{wait:.1?}"), Some(("under 1 s", is_short)));
    target::print("Jain's index", &format!("{index:.2}"), Some(("at least 0.9", index >= 0.9)));
    for client in &clients {
        client.close(Duration::from_secs(5)).await;
    }
}
