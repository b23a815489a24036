//! Compares each backend with a baseline: the store's raw commands for one acquire and release.
//!
//! ```sh
//! cargo bench -p conformance-tests --bench baseline -- redis --round-trip 500
//! ```
//!
//! | Benchmark | Measures |
//! | --- | --- |
//! | `memory`, `sqlite [--dir DIR]` | The backend on one CPU, then on all CPUs |
//! | `redis` | The backend with and without fencing tokens |
//! | `etcd`, `zookeeper` | The backend. `benches/peers` has their drivers' own locks |
//! | `postgres [STRATEGY]...`, `mysql [STRATEGY]...` | Each strategy, against a minimal lock in a table |
//! | `batches` | etcd and the SQL servers' `table` strategy, with enough tasks to form batches |
//! | `sale` | A flash sale with and without chains, for several hold times |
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

mod held;
mod hot_key;
mod ratio;
mod raw;
mod sale;
mod server;
mod store;
mod target;

use std::process::ExitCode;
use std::time::Duration;

use conformance_tests::servers::keep_data_on_disk;

use crate::server::Server;
use crate::store::SQL_STRATEGIES;

const TASKS: [usize; 2] = [1, 16];

/// Enough to form batches, and to exercise multiplexing on a shared connection.
const MANY_TASKS: usize = 64;

const NETWORK_BACKENDS: [&str; 5] = ["redis", "etcd", "zookeeper", "postgres", "mysql"];

const BENCHMARKS: &str =
    "memory, sqlite, redis, etcd, zookeeper, postgres, mysql, batches, sale, hot-key, held";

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
    if server::external_url(backend).is_some() {
        let variable = format!("LOCKKIT_URL_{}", backend.to_uppercase());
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
    if benchmark.is_some_and(|name| NETWORK_BACKENDS.contains(&name)) {
        println!("Added round-trip latency: {} µs", round_trip.unwrap_or_default().as_micros());
        println!("Target ratio without contention: 0.75 on loopback, 0.9 at 500 µs\n");
    }
    if !args.iter().any(|arg| arg == "--in-memory") {
        keep_data_on_disk();
    }
    match benchmark {
        Some(name) if matches!(name, "memory" | "sqlite") || NETWORK_BACKENDS.contains(&name) => {
            let server = Server::start(name, round_trip, option(args, "--dir").as_deref());
            let tasks = if name == "redis" { [1, MANY_TASKS] } else { TASKS };
            ratio::run(name, &server.url, &variants(name, args), &tasks).await;
        }
        Some("batches") => measure_batches().await,
        Some("sale") => sale::run().await,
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
    for name in ["etcd", "postgres", "mysql"] {
        let server = Server::start(name, None, None);
        ratio::run(name, &server.url, &variants(name, &["table".to_owned()]), &[MANY_TASKS]).await;
    }
}

/// Returns the URL query of each configuration to measure. `args` may select SQL strategies.
fn variants(backend: &str, args: &[String]) -> Vec<String> {
    match backend {
        "redis" => vec![String::new(), "fences=false".to_owned()],
        "zookeeper" => vec!["ttl=10s".to_owned()],
        "postgres" | "mysql" => {
            let mut strategies = SQL_STRATEGIES.to_vec();
            strategies.retain(|strategy| args.iter().any(|arg| arg == strategy));
            if strategies.is_empty() {
                strategies = SQL_STRATEGIES.to_vec();
            }
            strategies.iter().map(|strategy| format!("pool=32&strategy={strategy}")).collect()
        }
        _ => vec![String::new()],
    }
}
