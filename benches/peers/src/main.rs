//! Benchmarks lockkit against other lock libraries ("peers") on the same servers. See README.md.

mod chart;
mod faults;
mod flash_sale;
mod peers;
mod process;
mod stores;
mod table;
mod toolchain;
mod work;
mod worker;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use tokio::task::JoinSet;

use faults::Trial;
use flash_sale::Plan;
use peers::lockkit::version;
use process::{Peer, Process};
use stores::STORES;
use table::Record;
use toolchain::Language;
use work::{WORKLOAD_NAMES, WORKLOADS, Work, Workload};

/// The TTL in the workloads without faults.
const TTL: Duration = Duration::from_secs(30);

const SCALING_CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/throughput.svg");
const SALE_CHART: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/flash-sale.svg");

/// Limits the flash sale to one short round.
const SHORT_FLAG: &str = "--short";

const EXIT_USAGE: u8 = 64;

/// The peers that use one server. The first is the baseline: a minimal lock that the other peers
/// are compared with.
struct Group {
    title: String,
    address: SocketAddr,
    candidates: Vec<Candidate>,
    /// Stops the server when dropped.
    _server: Box<dyn Send>,
}

struct Candidate {
    peer: Peer,
    /// One record for each of the [`WORKLOADS`].
    records: [Record; WORKLOADS.len()],
    /// One record for each of the [`flash_sale::INSTANCES`].
    sales: [Record; flash_sale::INSTANCES.len()],
    trials: Vec<Trial>,
    /// Why the peer's worker could not be started.
    error: Option<String>,
}

impl Candidate {
    /// Starts the worker of `peer` for this candidate, or records why that failed.
    async fn start(&mut self, peer: &Peer) -> Option<Process> {
        match peer.start(TTL).await {
            Ok(process) => Some(process),
            Err(error) => {
                eprintln!("skipping {}: {error}; see README.md", peer.name);
                self.error = Some(error);
                None
            }
        }
    }
}

impl Group {
    /// `url` is the server's lockkit URL. Each entry of `peers` is a name, a kind and an address.
    async fn new(
        name: &str,
        address: SocketAddr,
        server: impl Send + 'static,
        url: &str,
        peers: &[(&'static str, &'static str, &str)],
    ) -> Self {
        let candidates = peers.iter().map(|&(name, kind, address)| Candidate {
            peer: Peer { name, kind, address: address.to_owned() },
            records: Default::default(),
            sales: Default::default(),
            trials: Vec::new(),
            error: None,
        });
        let title = format!("{name} {}", version(url).await);
        Self { title, address, candidates: candidates.collect(), _server: Box::new(server) }
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if let [kind, address, ttl] = args[..]
        && let Ok(ttl) = ttl.parse()
    {
        worker::serve(async || peers::open(kind, address, Duration::from_secs(ttl)).await).await;
        return ExitCode::SUCCESS;
    }
    let known = [&STORES[..], &WORKLOAD_NAMES, &[SHORT_FLAG]].concat();
    if let Some(unknown) = args.iter().find(|arg| !known.contains(arg)) {
        eprintln!("unknown argument `{unknown}`; expected any of: {}", known.join(", "));
        return ExitCode::from(EXIT_USAGE);
    }
    let mut groups = Vec::new();
    for store in select(&STORES, &args) {
        groups.push(stores::start(store).await);
    }

    let workloads = select(&WORKLOAD_NAMES, &args);
    if workloads != [flash_sale::NAME] {
        run_on_loopback(&mut groups, &workloads).await;
    }
    if workloads.contains(&flash_sale::NAME) {
        let is_short = args.contains(&SHORT_FLAG);
        let plan = if is_short { Plan::SHORT } else { Plan::FULL };
        flash_sale::run(&mut groups, &plan).await;
        print!("{}", table::flash_sale(&groups));
        if !is_short && groups.len() == STORES.len() {
            std::fs::write(SALE_CHART, chart::flash_sale(&groups))
                .expect("failed to write the chart");
        }
    }

    let mut exit = ExitCode::SUCCESS;
    for Candidate { peer, error, .. } in groups.iter().flat_map(|group| &group.candidates) {
        if let Some(error) = error {
            println!("- **{} was not measured:** {error}", peer.name);
            exit = ExitCode::FAILURE;
        }
    }
    exit
}

/// Runs the workloads in which the peers connect directly to their servers, and prints the results.
async fn run_on_loopback(groups: &mut [Group], workloads: &[&str]) {
    let processes = start_workers(groups).await;
    run_rounds(processes, workloads).await;
    print!("{}{}", table::one_client(groups), table::separate_clients(groups));
    if let Some(svg) = groups.iter().find_map(chart::scaling) {
        std::fs::write(SCALING_CHART, svg).expect("failed to write the chart");
    }

    if workloads.contains(&"faults") {
        run_fault_trials(groups).await;
    }
    print!("{}", table::faults(groups));
}

/// Returns the `names` that occur in `args`, or all of them if none does.
fn select(names: &[&'static str], args: &[&str]) -> Vec<&'static str> {
    let selected: Vec<_> = names.iter().copied().filter(|name| args.contains(name)).collect();
    if selected.is_empty() { names.to_vec() } else { selected }
}

/// Starts one worker per peer, and records the error of each peer that fails to start.
async fn start_workers(groups: &mut [Group]) -> Vec<(&mut Candidate, Process)> {
    let mut processes = Vec::new();
    for candidate in groups.iter_mut().flat_map(|group| &mut group.candidates) {
        let peer = candidate.peer.clone();
        if let Some(process) = candidate.start(&peer).await {
            processes.push((candidate, process));
        }
    }
    processes
}

/// Runs a warm-up round and the measured rounds of each workload. In each round, the peers run in
/// random order, because a peer's results depend on which CPUs the threads were scheduled on during
/// the previous peer's run.
async fn run_rounds(mut processes: Vec<(&mut Candidate, Process)>, names: &[&str]) {
    let workloads = WORKLOADS.iter().enumerate();
    let workloads: Vec<_> = workloads.filter(|(_, each)| names.contains(&each.name)).collect();
    if workloads.is_empty() {
        return;
    }
    for (candidate, process) in &mut processes {
        if candidate.peer.language() == Language::Java {
            eprintln!("warming up the JVM of {}", candidate.peer.name);
            for work in Work::JVM_WARM_UP {
                process.send(&work).await;
                candidate.records[0].add(process.receive().await, false);
            }
        }
    }
    // Finish one workload before the next. Otherwise idle connections would close during the long
    // rounds, and the short rounds would measure reconnecting.
    for (index, workload) in workloads {
        let Workload { name, work, rounds } = *workload;
        for round in 0..=rounds {
            eprint!("\r{name}: round {round} of {rounds}");
            let work = if round == 0 { work.warm_up() } else { work };
            fastrand::shuffle(&mut processes);
            for (candidate, process) in &mut processes {
                if candidate.peer.supports(workload) {
                    process.send(&work).await;
                    candidate.records[index].add(process.receive().await, round > 0);
                }
            }
        }
        eprintln!();
    }
}

/// Runs the long-hold trial and then the crash trials. All peers run concurrently, because these
/// trials mostly wait for locks to expire.
async fn run_fault_trials(groups: &mut [Group]) {
    let candidates = groups.iter_mut().flat_map(|group| &mut group.candidates);
    let mut candidates: Vec<_> = candidates.filter(|each| each.error.is_none()).collect();
    for key in 0..=faults::CRASH_TRIALS {
        eprint!("\rfault trial {key} of {}", faults::CRASH_TRIALS);
        // Start all workers first, because starting a JVM would delay the other peers' trials.
        let mut starts = JoinSet::new();
        for (index, candidate) in candidates.iter().enumerate() {
            let workers = faults::start_workers(candidate.peer.clone());
            starts.spawn(async move { (index, workers.await) });
        }
        let mut trials = JoinSet::new();
        for (index, (holder, waiter)) in starts.join_all().await {
            trials.spawn(async move { (index, faults::trial(holder, waiter, key, key > 0).await) });
        }
        for (index, trial) in trials.join_all().await {
            candidates[index].trials.push(trial);
        }
    }
    eprintln!();
}
