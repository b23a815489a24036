//! Benchmarks lockkit against other lock libraries ("peers") on the same servers. See README.md.

mod faults;
mod peers;
mod process;
mod table;
mod work;
mod worker;

use std::time::Duration;

use conformance_tests::servers::{Etcd, Postgres, Redis, Zookeeper};
use tokio::task::JoinSet;

use faults::Trial;
use peers::lockkit::version;
use process::Peer;
use table::Record;
use work::Work;

/// The number of measured rounds per peer and workload.
const ROUNDS: usize = 9;

/// The TTL in the workloads without faults.
const TTL: Duration = Duration::from_secs(30);

/// The peers that use one server. The first is the baseline: a minimal lock that the other peers
/// are compared with.
struct Group {
    server: String,
    candidates: Vec<Candidate>,
}

struct Candidate {
    peer: Peer,
    /// One record for each workload in [`Work::ALL`].
    records: [Record; Work::ALL.len()],
    trials: Vec<Trial>,
}

impl Group {
    /// `url` is the server's lockkit URL. Each entry of `peers` is a name, a kind and an address.
    async fn new(server: &str, url: &str, peers: &[(&'static str, &'static str, &str)]) -> Self {
        let candidates = peers.iter().map(|&(name, kind, address)| Candidate {
            peer: Peer { name, kind, address: address.to_owned() },
            records: Default::default(),
            trials: Vec::new(),
        });
        let server = format!("{server} {}", version(url).await);
        Self { server, candidates: candidates.collect() }
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [kind, address, ttl] = &args[..]
        && let Ok(ttl) = ttl.parse()
        && let Some(locker) = peers::open(kind, address, Duration::from_secs(ttl)).await
    {
        return worker::serve(locker).await;
    }
    let wants = |name: &str| args.is_empty() || args.iter().any(|arg| arg == name);
    let (mut groups, mut servers) = (Vec::new(), Vec::<Box<dyn Send>>::new());
    if wants("redis") {
        let server = Redis::start().expect("failed to start Redis");
        let url = &format!("redis://{}", server.address());
        let peers = [
            ("baseline", "redis", &url[..]),
            ("lockkit", "lockkit", &format!("{url}?prefix=lockkit:")),
            ("lockkit, guards dropped", "lockkit-dropped", &format!("{url}?prefix=dropped:")),
            ("lockkit, fences=false", "lockkit", &format!("{url}?prefix=nf:&fences=false")),
            ("rslock", "rslock", url),
            ("rslock, `using`", "using", url),
            ("distributed-lock", "distributed-lock", url),
            ("redis-py", "redis-py", url),
        ];
        groups.push(Group::new("Redis", url, &peers).await);
        servers.push(Box::new(server));
    }
    if wants("etcd") {
        let server = Etcd::start().expect("failed to start etcd");
        let address = &server.address().to_string();
        let url = &format!("etcd://{address}");
        let peers = [
            ("baseline", "etcd", &address[..]),
            ("lockkit", "lockkit", url),
            ("etcd's lock RPC", "lock-rpc", address),
        ];
        groups.push(Group::new("etcd", url, &peers).await);
        servers.push(Box::new(server));
    }
    if wants("zookeeper") {
        let server = Zookeeper::start().expect("failed to start ZooKeeper");
        let address = &server.address().to_string();
        let url = &format!("zk://{address}");
        let peers = [
            ("baseline", "zookeeper", &address[..]),
            ("lockkit", "lockkit", url),
            ("zookeeper-client's recipe", "recipe", address),
            ("kazoo", "kazoo", address),
        ];
        groups.push(Group::new("ZooKeeper", url, &peers).await);
        servers.push(Box::new(server));
    }
    if wants("postgres") {
        let server = Postgres::start().expect("failed to start PostgreSQL");
        let url = &server.url();
        let advisory = &format!("{url}?strategy=advisory&pool=16");
        let peers = [
            ("baseline", "postgres", &url[..]),
            ("lockkit", "lockkit", url),
            ("lockkit, strategy=advisory", "lockkit", advisory),
            ("sqlx's advisory lock", "sqlx", url),
        ];
        groups.push(Group::new("PostgreSQL", url, &peers).await);
        servers.push(Box::new(server));
    }
    run_rounds(&mut groups).await;
    println!("{}", table::throughput(&groups));
    run_fault_trials(&mut groups).await;
    print!("{}", table::handover_and_faults(&groups));
    drop(servers);
}

/// Runs a warm-up round and the measured rounds. The peers run in random order, because a peer's
/// results depend on which CPUs the threads were scheduled on during the previous peer's run.
async fn run_rounds(groups: &mut [Group]) {
    let mut processes = Vec::new();
    for candidate in groups.iter_mut().flat_map(|group| &mut group.candidates) {
        match candidate.peer.start(TTL).await {
            Some(process) => processes.push((candidate, process)),
            None => eprintln!("skipping {}: failed to start; see README.md", candidate.peer.name),
        }
    }
    for round in 0..=ROUNDS {
        eprint!("\rround {round} of {ROUNDS}");
        for (index, work) in Work::ALL.iter().enumerate() {
            fastrand::shuffle(&mut processes);
            for (candidate, process) in &mut processes {
                process.send(work).await;
                candidate.records[index].add(process.receive().await, round > 0);
            }
        }
    }
    eprintln!();
}

/// Runs the long-hold trial and then the crash trials. All peers run concurrently, because these
/// trials mostly wait for locks to expire.
async fn run_fault_trials(groups: &mut [Group]) {
    for key in 0..=faults::CRASH_TRIALS {
        eprint!("\rfault trial {key} of {}", faults::CRASH_TRIALS);
        let mut trials = JoinSet::new();
        for (index, candidate) in groups.iter().flat_map(|group| &group.candidates).enumerate() {
            let trial = faults::trial(candidate.peer.clone(), key, key > 0);
            trials.spawn(async move { (index, trial.await) });
        }
        let mut results = trials.join_all().await;
        results.sort_by_key(|(index, _)| *index);
        let candidates = groups.iter_mut().flat_map(|group| &mut group.candidates);
        candidates.zip(results).for_each(|(candidate, (_, trial))| candidate.trials.extend(trial));
    }
    eprintln!();
}
