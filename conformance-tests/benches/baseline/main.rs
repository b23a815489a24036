//! Compares each backend with a baseline: a minimal lock that uses the store's driver directly.
//!
//! ```sh
//! cargo bench -p conformance-tests --bench baseline -- redis --round-trip 500
//! ```
//!
//! | Benchmark | Measures |
//! | --- | --- |
//! | `memory`, `sqlite [--dir DIR]` | The backend on one CPU, then on all CPUs |
//! | `redis` | The backend with and without fencing tokens |
//! | `etcd` | The backend against the baseline and against etcd's lock service |
//! | `zookeeper` | The backend against the baseline and against the driver's lock recipe |
//! | `postgres [STRATEGY]...`, `mysql [STRATEGY]...` | Each strategy against its own baseline |
//! | `batches` | etcd and the SQL servers' `table` strategy, with enough tasks to form batches |
//! | `hot-key [BACKEND]... [STRATEGY]...` | Starvation among 8 clients that compete for one key |
//! | `held [BACKEND]... [STRATEGY]... [--locks N]` | Losses, CPU and memory with many held locks |
//!
//! `hot-key` and `held` print each result beside its target. By default they measure every backend
//! and strategy. They also accept `--seconds N`, `--dir DIR` for SQLite, `--in-memory`, and
//! `--params QUERY` to add URL parameters such as `fair=true`.
//!
//! Options for the network backends:
//! - `--round-trip MICROS` routes all traffic through a proxy that adds this much latency.
//! - `--in-memory` keeps the server's data in memory instead of on disk, which exposes the client's
//!   overhead.
//!
//! A network backend should reach 0.75 of the baseline's uncontended throughput on loopback, and
//! 0.9 with `--round-trip 500`. All results depend on machine load, so missed targets do not affect
//! the exit code.
#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::panic,
    reason = "a benchmark prints its results and aborts on any error"
)]

mod etcd;
mod held;
mod hot_key;
mod memory;
mod network;
mod redis;
mod sql;
mod sql_statements;
mod sqlite;
mod store;
mod target;
mod zookeeper;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::measure::{Baseline, ROUNDS, Workload, compare, table};
use conformance_tests::servers::keep_data_on_disk;
use lockkit_core::DistributedLock;

/// The duration of one round, for each of the baseline and the backend.
const ROUND_DURATION: Duration = Duration::from_millis(300);

const WORKLOADS: [Workload; 3] = [
    Workload::Uncontended { tasks: 1 },
    Workload::Uncontended { tasks: 16 },
    Workload::Contended { tasks: 8 },
];

/// Uses more tasks, to exercise multiplexing on the shared connection.
const REDIS_WORKLOADS: [Workload; 3] = [
    Workload::Uncontended { tasks: 1 },
    Workload::Uncontended { tasks: 64 },
    Workload::Contended { tasks: 8 },
];

const UNCONTENDED: [Workload; 2] =
    [Workload::Uncontended { tasks: 1 }, Workload::Uncontended { tasks: 16 }];

const MANY_TASKS: [Workload; 1] = [Workload::Uncontended { tasks: 64 }];

const NETWORK_BACKENDS: [&str; 5] = ["redis", "etcd", "zookeeper", "postgres", "mysql"];

const BENCHMARKS: &str =
    "memory, sqlite, redis, etcd, zookeeper, postgres, mysql, batches, hot-key, held";

const EXIT_USAGE: u8 = 64;

/// Passed to the child process that runs the benchmark on a single CPU.
const ONE_PROCESSOR: &str = "--one-processor";

fn main() -> ExitCode {
    // Cargo adds `--bench`.
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let benchmark = args.first().map(String::as_str);
    let round_trip = match parse_round_trip(benchmark, &args) {
        Ok(round_trip) => round_trip,
        Err(message) => {
            println!("{message}");
            return ExitCode::from(EXIT_USAGE);
        }
    };
    if args.iter().any(|arg| arg == ONE_PROCESSOR) {
        pin_to_one_cpu();
        println!("\nOn one CPU, which isolates the CPU cost:");
    } else if matches!(benchmark, Some("memory" | "sqlite")) {
        run_child_on_one_cpu(&args);
        println!(
            "\nOn all CPUs (a SQLite cycle is dominated by four thread switches, so thread \
             placement matters more than the CPU cost):"
        );
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime =
        runtime.worker_threads(2).enable_all().build().expect("failed to build the runtime");
    runtime.block_on(run(benchmark, &args, round_trip))
}

fn option(args: &[String], name: &str) -> Option<String> {
    args.iter().skip_while(|arg| *arg != name).nth(1).cloned()
}

/// Parses `--round-trip`, and rejects it where it would have no effect.
fn parse_round_trip(benchmark: Option<&str>, args: &[String]) -> Result<Option<Duration>, String> {
    if !args.iter().any(|arg| arg.starts_with("--round-trip")) {
        return Ok(None);
    }
    let micros = option(args, "--round-trip").and_then(|text| text.parse().ok());
    let micros = micros.ok_or("expected a number of microseconds, as in `--round-trip 500`")?;
    let Some(backend) = benchmark.filter(|name| NETWORK_BACKENDS.contains(name)) else {
        return Err(format!("`--round-trip` applies only to {}", NETWORK_BACKENDS.join(", ")));
    };
    let variable = format!("LOCKKIT_URL_{}", backend.to_uppercase());
    if std::env::var_os(&variable).is_some() {
        return Err(format!("`--round-trip` cannot delay an external server; unset {variable}"));
    }
    Ok(Some(Duration::from_micros(micros)))
}

/// Pins this thread to one CPU. Threads spawned later inherit the affinity.
fn pin_to_one_cpu() {
    let allowed = rustix::thread::sched_getaffinity(None).expect("failed to read the CPU affinity");
    let first = (0..rustix::thread::CpuSet::MAX_CPU).find(|cpu| allowed.is_set(*cpu));
    let mut one = rustix::thread::CpuSet::new();
    one.set(first.expect("no CPU is available"));
    rustix::thread::sched_setaffinity(None, &one).expect("failed to set the CPU affinity");
}

/// Runs the single-CPU benchmark in a child process. lockkit's background thread starts once per
/// process, so in this process it would stay pinned during the run on all CPUs.
fn run_child_on_one_cpu(args: &[String]) {
    let program = std::env::current_exe().expect("failed to locate this executable");
    let status = std::process::Command::new(program).args(args).arg(ONE_PROCESSOR).status();
    assert!(status.is_ok_and(|status| status.success()), "the run on one CPU failed");
}

async fn run(benchmark: Option<&str>, args: &[String], round_trip: Option<Duration>) -> ExitCode {
    let option = |name| option(args, name);
    if benchmark.is_some_and(|name| NETWORK_BACKENDS.contains(&name)) {
        println!("Added round-trip latency: {} µs", round_trip.unwrap_or_default().as_micros());
        println!("Target ratio without contention: 0.75 on loopback, 0.9 at 500 µs\n");
    }
    if !args.iter().any(|arg| arg == "--in-memory") {
        keep_data_on_disk();
    }
    match benchmark {
        Some("memory") => {
            let (baseline, lock) = memory::baseline_and_lock();
            measure("memory: a map with a mutex", &WORKLOADS, baseline, lock).await;
        }
        Some("sqlite") => {
            let fixture = sqlite::Fixture::new(option("--dir").as_deref());
            let (baseline, lock) = sqlite::baseline_and_lock(&fixture).await;
            measure(&format!("sqlite: {}", fixture.file().display()), &WORKLOADS, baseline, lock)
                .await;
        }
        Some("redis") => {
            let fixture = redis::Fixture::new(round_trip);
            for (title, parameters) in [
                ("redis: one server", "prefix=baseline:"),
                ("redis: without fencing tokens", "prefix=baseline:&fences=false"),
            ] {
                measure(
                    title,
                    &REDIS_WORKLOADS,
                    fixture.baseline().await,
                    fixture.lock(parameters),
                )
                .await;
            }
        }
        Some("etcd") => {
            let fixture = etcd::Fixture::new(round_trip);
            measure(
                "etcd: a transaction and a delete",
                &UNCONTENDED,
                fixture.baseline().await,
                fixture.lock(),
            )
            .await;
            let contended = [Workload::Contended { tasks: 8 }];
            for (title, scope, workloads) in [
                ("etcd: lock service, one lease", etcd::LeaseScope::Shared, &UNCONTENDED[..]),
                (
                    "etcd: lock service, a lease per lock",
                    etcd::LeaseScope::PerLock,
                    &UNCONTENDED[..],
                ),
                ("etcd: lock service, a lease per task", etcd::LeaseScope::PerTask, &contended[..]),
            ] {
                measure(title, workloads, fixture.service(scope).await, fixture.lock()).await;
            }
        }
        Some("zookeeper") => {
            let fixture = zookeeper::Fixture::new(round_trip);
            measure(
                "zookeeper: create and list, delete",
                &UNCONTENDED,
                fixture.baseline().await,
                fixture.lock(),
            )
            .await;
            for (title, awaited) in [
                ("zookeeper: the client's recipe, releases awaited", true),
                ("zookeeper: the client's recipe, releases not awaited", false),
            ] {
                measure(title, &UNCONTENDED, fixture.recipe(awaited).await, fixture.lock()).await;
            }
        }
        Some(name @ ("postgres" | "mysql")) => {
            let fixture = sql::Fixture::new(name, round_trip);
            let mut strategies = sql::STRATEGIES.to_vec();
            if strategies.iter().any(|strategy| args.iter().any(|arg| arg == strategy)) {
                strategies.retain(|strategy| args.iter().any(|arg| arg == strategy));
            }
            for strategy in strategies {
                let title = format!("{name}: {strategy}");
                measure(&title, &UNCONTENDED, fixture.baseline(strategy), fixture.lock(strategy))
                    .await;
            }
        }
        Some("batches") => measure_batches().await,
        Some(name @ ("hot-key" | "held" | held::CHILD)) => {
            match store::Options::parse(&args[1..]) {
                Ok(options) if name == "hot-key" => hot_key::run(&options).await,
                Ok(options) if name == "held" => held::run(&options).await,
                Ok(options) => held::hold(&options).await,
                Err(message) => {
                    println!("{message}");
                    return ExitCode::from(EXIT_USAGE);
                }
            }
        }
        // Plain `cargo bench` passes no arguments and must succeed.
        None => println!("specify a benchmark: {BENCHMARKS}"),
        Some(other) => {
            println!("unknown benchmark `{other}`; expected one of: {BENCHMARKS}");
            return ExitCode::from(EXIT_USAGE);
        }
    }
    ExitCode::SUCCESS
}

/// The baselines send a request for each acquire and release, so the ratio shows what batches gain.
async fn measure_batches() {
    let etcd = etcd::Fixture::new(None);
    measure("etcd", &MANY_TASKS, etcd.baseline().await, etcd.lock()).await;
    drop(etcd);
    for name in ["postgres", "mysql"] {
        let server = sql::Fixture::new(name, None);
        let title = format!("{name}: table");
        measure(&title, &MANY_TASKS, server.baseline("table"), server.lock("table")).await;
    }
}

async fn measure(
    title: &str,
    workloads: &[Workload],
    baseline: Arc<dyn Baseline>,
    lock: Arc<dyn DistributedLock>,
) {
    let mut lines = Vec::new();
    for workload in workloads {
        lines.push(compare(*workload, &baseline, &lock, ROUNDS, ROUND_DURATION).await);
    }
    println!("{}", table(title, &lines));
    println!(
        "{ROUNDS} alternating rounds of {ROUND_DURATION:?}; base = baseline, lock = lockkit.\n\
         ratio: lock/base median throughput, with its per-round range. latency: base/lock median \
         latency.\n\
         Under contention a polling baseline is unfair: the task that just released usually wins.\n"
    );
}
