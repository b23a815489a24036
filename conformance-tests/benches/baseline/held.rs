//! Measures the memory and CPU cost of holding and renewing many locks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use conformance_tests::measure::Usage;
use lockkit_core::testing::{background_tasks, watchdog_entries};
use lockkit_core::{DistributedLock, Error, Guard, LeaseKind, LockExt, Request};
use tokio::task::JoinSet;

use crate::store::{self, Options, Store};
use crate::target;

/// The first argument of the child process that runs [`hold`].
pub(crate) const CHILD: &str = "--hold-locks";

/// Passes the store's URL to the child. Arguments would expose a password in the process list.
const URL_VARIABLE: &str = "LOCKKIT_HELD_URL";

/// Each lock is renewed every TTL/3.
const TTL: Duration = Duration::from_secs(9);

/// Longer than the TTL, so that only renewed locks survive.
const MIN_DURATION: Duration = Duration::from_secs(12);

/// The lock count that the CPU target refers to.
const CPU_TARGET_LOCKS: usize = 10_000;

const DEFAULT_LOCKS: [usize; 2] = [CPU_TARGET_LOCKS, 50_000];

const CONCURRENT_ACQUIRES: usize = 64;

pub(crate) async fn run(options: &Options) {
    let time = options.duration.unwrap_or_default().max(MIN_DURATION);
    println!("One client holds its locks for {time:?} at a TTL of {TTL:?}");
    for &locks in options.locks.as_ref().map_or(&DEFAULT_LOCKS[..], std::slice::from_ref) {
        options.for_each_store(async |store| run_child(store, locks, time).await).await;
    }
}

/// Measures in a new process, because this one would reuse memory that earlier measurements freed.
async fn run_child(store: &Store, locks: usize, time: Duration) {
    println!("\n{}: {locks} locks", store.name);
    let program = std::env::current_exe().expect("failed to locate this executable");
    let mut command = tokio::process::Command::new(program);
    command.args([CHILD, "--locks", &locks.to_string(), "--seconds", &time.as_secs().to_string()]);
    let status = command.env(URL_VARIABLE, &store.url).status().await;
    assert!(status.is_ok_and(|status| status.success()), "the measurement failed");
}

/// Holds the locks, and prints the resource usage of this process.
pub(crate) async fn hold(options: &Options) {
    let (locks, time) = options.locks.zip(options.duration).expect("missing arguments");
    let url = std::env::var(URL_VARIABLE).expect("missing URL");
    let client = store::clients(&url, 1).remove(0);
    if client.core().capabilities().lease == LeaseKind::Connection {
        println!("  not applicable: each held lock needs its own connection");
        return;
    }
    let usage = || (Usage::now().expect("failed to read /proc"), Instant::now());
    let (before, start) = usage();
    let (guards, error) = acquire(&client, locks).await;
    let (acquired, acquired_at) = usage();
    let tasks = background_tasks();
    let entries = watchdog_entries();
    tokio::time::sleep(time).await;
    let (after, end) = usage();

    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    let cpu_time = after.processor.saturating_sub(acquired.processor);
    let cpu = cpu_time.div_duration_f64(end - acquired_at) * 100.0;
    let kilobytes = after.resident.saturating_sub(before.resident) as f64 / 1e3;
    let per_lock = kilobytes / guards.len().max(1) as f64;
    let cpu_target = (locks <= CPU_TARGET_LOCKS).then_some(("under 10 % of a core", cpu < 10.0));
    target::print("acquired", &guards.len().to_string(), Some(("all", guards.len() == locks)));
    target::print("lost", &lost.to_string(), Some(("none", lost == 0)));
    target::print("CPU", &format!("{cpu:.1} %"), cpu_target);
    target::print("kB per lock", &format!("{per_lock:.1}"), Some(("at most 5", per_lock <= 5.0)));
    target::print("time to acquire", &format!("{:.1?}", acquired_at - start), None);
    target::print("background tasks", &tasks.to_string(), None);
    target::print("watchdog entries", &entries.to_string(), None);
    if let Some(error) = error {
        println!("  an acquire failed: {error}");
    }
    drop(guards);
    client.close(TTL).await;
}

/// Acquires up to `locks` keys. Each task stops at its first error, one of which is returned.
async fn acquire(client: &Arc<dyn DistributedLock>, locks: usize) -> (Vec<Guard>, Option<Error>) {
    let mut tasks = JoinSet::new();
    for first in 0..CONCURRENT_ACQUIRES {
        let client = Arc::clone(client);
        tasks.spawn(async move {
            let mut guards = Vec::new();
            for n in (first..locks).step_by(CONCURRENT_ACQUIRES) {
                match client.acquire(Request::new(format!("order:lock:{n}")).ttl(TTL)).await {
                    Ok(guard) => guards.push(guard),
                    Err(error) => return (guards, Some(error)),
                }
            }
            (guards, None)
        });
    }
    let (guards, errors): (Vec<_>, Vec<_>) = tasks.join_all().await.into_iter().unzip();
    (guards.into_iter().flatten().collect(), errors.into_iter().flatten().next())
}
