//! The `flash-sale` workload: open-loop traffic for one key, on a distant store.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::servers::{Framing, Proxy, Toward};
use lockkit::{DistributedLock, LockExt, Request};
use lockkit_measure::FlashSale;
use serde::Serialize;

use crate::process::{Peer, Process};
use crate::toolchain::Language;
use crate::work::{Sample, Work};
use crate::{Candidate, Group, TTL};

pub const NAME: &str = "flash-sale";

/// The numbers of clients over which the requests are spread.
pub const INSTANCES: [usize; 2] = [1, 3];

const ROUND_TRIP: Duration = Duration::from_millis(20);

/// The length of a run.
pub struct Plan {
    rounds: u64,
    /// How long the grants are counted in each round.
    measured: Duration,
    jvm_warm_up: &'static [Work],
}

impl Plan {
    pub const FULL: Self =
        Self { rounds: 3, measured: Duration::from_secs(8), jvm_warm_up: &Work::JVM_WARM_UP };

    pub const SHORT: Self = Self { rounds: 1, measured: Duration::from_secs(4), jvm_warm_up: &[] };
}

/// A [`FlashSale`] for the Java worker. All times are in nanoseconds.
#[derive(Serialize)]
struct Schedule {
    key: String,
    clients: usize,
    hold: u128,
    timeout: u128,
    warm_up: u128,
    measured: u128,
    arrivals: Vec<u128>,
}

enum Library {
    Lockkit { url: String },
    Java(Box<Process>),
}

/// A peer that reaches its server through a proxy.
struct Participant<'a> {
    candidate: &'a mut Candidate,
    library: Library,
    _proxy: Proxy,
}

/// Measures lockkit's default configuration on each store, and the Java libraries.
pub async fn run(groups: &mut [Group], plan: &Plan) {
    let mut participants = Vec::new();
    for group in groups {
        for candidate in &mut group.candidates {
            participants.extend(Participant::start(candidate, group.address, plan).await);
        }
    }

    for round in 1..=plan.rounds {
        eprint!("\r{NAME}: round {round} of {}", plan.rounds);
        let mut sale = FlashSale::default();
        sale.seed = round;
        fastrand::shuffle(&mut participants);
        for participant in &mut participants {
            for (index, clients) in INSTANCES.into_iter().enumerate() {
                let sample = participant.library.sell(sale, clients, plan.measured).await;
                participant.candidate.sales[index].add(sample, true);
            }
        }
    }
    eprintln!();
}

impl<'a> Participant<'a> {
    /// Returns `None` if the peer does not take part, or after recording why it failed to start.
    async fn start(candidate: &'a mut Candidate, server: SocketAddr, plan: &Plan) -> Option<Self> {
        let is_java = candidate.peer.language() == Language::Java;
        let takes_part = is_java || candidate.peer.name == "lockkit";
        if !takes_part || candidate.error.is_some() {
            return None;
        }

        let proxy = Proxy::start_framed(server, Framing::Raw).expect("failed to start a proxy");
        let address = reroute(&candidate.peer.address, server, proxy.address());
        let library = if is_java {
            let peer = Peer { address, ..candidate.peer };
            let mut process = candidate.start(&peer).await?;
            for work in plan.jvm_warm_up {
                process.send(work).await;
                candidate.sales[0].add(process.receive().await, false);
            }
            Library::Java(Box::new(process))
        } else {
            Library::Lockkit { url: address }
        };

        proxy.delay(Toward::Both, ROUND_TRIP / 2);
        Some(Self { candidate, library, _proxy: proxy })
    }
}

/// Replaces `server` with `proxy` in a peer's address, or in a copy of the kubeconfig that it names.
fn reroute(address: &str, server: SocketAddr, proxy: SocketAddr) -> String {
    let replace = |text: &str| text.replace(&server.to_string(), &proxy.to_string());
    let Some((_, path)) = address.split_once("kubeconfig=") else { return replace(address) };

    let config = std::fs::read_to_string(path).expect("failed to read the kubeconfig");
    let copy = format!("{path}.proxied");
    std::fs::write(&copy, replace(&config)).expect("failed to write the kubeconfig");
    address.replace(path, &copy)
}

impl Library {
    async fn sell(&mut self, sale: FlashSale, clients: usize, measured: Duration) -> Sample {
        // With a new key, no sale waits behind the abandoned claims of an earlier one.
        let key = format!("sale:{}:{clients}", sale.seed);

        match self {
            Self::Lockkit { url } => sell_with_lockkit(url, key, sale, clients, measured).await,
            Self::Java(process) => {
                let arrivals = sale.arrivals().take_while(|at| *at < sale.warm_up + measured);
                let schedule = Schedule {
                    key,
                    clients,
                    hold: sale.hold.as_nanos(),
                    timeout: sale.timeout.as_nanos(),
                    warm_up: sale.warm_up.as_nanos(),
                    measured: measured.as_nanos(),
                    arrivals: arrivals.map(|at| at.as_nanos()).collect(),
                };
                process.send(&schedule).await;
                process.receive().await
            }
        }
    }
}

async fn sell_with_lockkit(
    url: &str,
    key: String,
    sale: FlashSale,
    clients: usize,
    measured: Duration,
) -> Sample {
    let request = Request::new(key).ttl(TTL);
    let mut locks: Vec<Arc<dyn DistributedLock>> = Vec::new();
    for _ in 0..clients {
        let lock = lockkit::connect(url).await.expect("failed to connect");
        let guard = lock.acquire(request.clone()).await.expect("the first acquire failed");
        guard.release().await.expect("the first release failed");
        locks.push(lock);
    }

    let results = sale.run(&locks, request, measured).await.expect("the flash sale failed");
    for lock in locks {
        lock.close(TTL).await;
    }

    Sample {
        cycles: results.grants() as usize,
        shares: results.shares,
        failed: results.timeouts as usize,
        seconds: results.took.as_secs_f64(),
        overlaps: results.faults.overlaps,
        disorders: results.faults.disorders,
        ..Sample::default()
    }
}
