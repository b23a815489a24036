//! Faults that a chaos test injects into servers, connections, claims and worker processes.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use lockkit_core::BootInstant;

use super::checker::RunContext;
use super::process::Process;
use super::record::Stall;
use super::routes::Routes;
use crate::servers::{Disconnect, Proxy, Toward};

/// The name of the fault that only slows the network down.
pub(crate) const LATENCY: &str = "latency";

/// An injectable fault. It is active until its action returns.
pub struct Fault<'a> {
    name: &'static str,
    /// Whether the fault can explain a lost lock or a timeout.
    explains_failures: bool,
    act: Box<dyn FnMut(&mut FaultContext<'_>) + Send + 'a>,
}

impl<'a> Fault<'a> {
    /// Creates a fault from an action, which must block for the duration of the fault.
    pub fn new(name: &'static str, act: impl FnMut(&mut FaultContext<'_>) + Send + 'a) -> Self {
        Self { name, explains_failures: true, act: Box::new(act) }
    }

    /// Appends a step to the fault, such as waiting for the servers to recover.
    #[must_use]
    pub fn then(self, next: impl FnMut(&mut FaultContext<'_>) + Send + 'a) -> Self {
        let mut act = self.act;
        let mut next = next;
        Self::new(self.name, move |scene| {
            act(scene);
            next(scene);
        })
    }

    /// Declares that this fault may drop [volatile](super::ChaosTest::volatile) claims, and that other
    /// clients may acquire their keys at once.
    #[must_use]
    pub fn ending_claims(self) -> Self {
        self.recorded_in(|log| &mut log.volatile_losses)
    }

    /// Declares that this fault is a restart or failover that may drop claims. See
    /// [`FaultContext::lose_claims`].
    #[must_use]
    pub fn losing_claims(self) -> Self {
        self.recorded_in(|log| &mut log.covered_losses)
    }

    /// Like [`losing_claims`](Self::losing_claims), for a store that keeps no record of the change. A
    /// worker that starts around that time then has no grace period.
    #[must_use]
    pub fn losing_claims_without_record(self) -> Self {
        self.losing_claims().recorded_in(|log| &mut log.unrecorded_losses)
    }

    /// Declares that no holder may be able to verify its claim during this fault.
    #[must_use]
    pub fn blocking_renewals(self) -> Self {
        self.recorded_in(|log| &mut log.server_outages)
    }

    /// Declares that clients may stay connected to a server that lacks newer claims. A renewal or
    /// a release that reaches that server may report a loss if its retry on a new connection times out.
    #[must_use]
    pub fn leaving_a_stale_server(self) -> Self {
        self.recorded_in(|log| &mut log.stale_servers)
    }

    /// Declares that this fault may close the proxied connections, and the claims that they hold.
    pub(crate) fn closing_sessions(self) -> Self {
        self.recorded_in(|log| &mut log.closed_sessions)
    }

    /// Records each injection's start and end in the list that `intervals` selects.
    fn recorded_in(
        self,
        intervals: fn(&mut FaultLog) -> &mut Vec<(BootInstant, BootInstant)>,
    ) -> Self {
        let mut act = self.act;
        Self::new(self.name, move |scene| {
            let since = BootInstant::now();
            act(scene);
            intervals(&mut scene.log).push((since, BootInstant::now()));
        })
    }

    /// Pauses a random worker process for one TTL plus a random duration in `extra_millis`.
    pub fn process_stopped(extra_millis: Range<u64>) -> Self {
        Self::new("process stopped", move |scene| {
            let duration = scene.ttl + scene.millis(extra_millis.clone());
            let number = scene.number(scene.processes.len());
            scene.processes[number].pause(duration);
        })
    }

    /// Kills a random worker process and starts a replacement.
    pub fn process_killed() -> Self {
        Self::new("process killed", |scene| {
            let number = scene.number(scene.processes.len());
            scene.processes[number].restart();
        })
        .recorded_in(|log| &mut log.worker_starts)
    }

    /// Returns the name used in reports and by `--faults`.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the network faults: connection resets, delayed responses, lost responses, responses
    /// delivered byte by byte, and a partition that outlasts the TTL.
    pub fn of_connections(routes: &'a Routes) -> [Self; 5] {
        let proxies = routes.proxies();
        let random_proxy = |scene: &mut FaultContext<'_>| &proxies[scene.number(proxies.len())];
        [
            Self::new("connections cut", move |scene| {
                random_proxy(scene).disconnect(Disconnect::Reset);
            }),
            Self::new("answers held", move |scene| {
                let proxy = random_proxy(scene);
                proxy.hold(Toward::Client);
                scene.wait(100..900);
                proxy.pass(Toward::Client);
            }),
            Self::new("answers lost", move |scene| {
                let proxy = random_proxy(scene);
                proxy.blackhole(Toward::Client);
                scene.wait(100..900);
                stop_swallowing(proxy, Toward::Client);
            }),
            Self::new("answers dripping", move |scene| {
                let proxy = random_proxy(scene);
                proxy.throttle(Toward::Client, Duration::from_millis(2));
                scene.wait(100..900);
                proxy.throttle(Toward::Client, Duration::ZERO);
            }),
            Self::new("machine cut off", move |scene| {
                proxies.iter().for_each(|proxy| proxy.blackhole(Toward::Both));
                let ttl = scene.ttl;
                std::thread::sleep(ttl + scene.millis(300..900));
                for proxy in proxies {
                    stop_swallowing(proxy, Toward::Both);
                }
            }),
        ]
        .map(|fault| fault.recorded_in(|log| &mut log.proxy_outages))
    }

    /// Makes each round trip take a tenth of the TTL, for two TTLs. That is too little to explain a
    /// lost lock or a timeout.
    pub(crate) fn latency(routes: &'a Routes) -> Self {
        let delay = |by| routes.proxies().iter().for_each(|proxy| proxy.delay(Toward::Both, by));
        let fault = Self::new(LATENCY, move |scene| {
            delay(scene.ttl / 20);
            std::thread::sleep(scene.ttl * 2);
            delay(Duration::ZERO);
        });
        Self { explains_failures: false, ..fault }
    }

    pub(super) fn act(&mut self, scene: &mut FaultContext<'_>) {
        let from = BootInstant::now();
        (self.act)(scene);
        let took = BootInstant::now().since(from);
        scene.log.note(self.name, took);
        let at = from.since(scene.start).as_secs_f64();
        let took = took.as_secs_f64();
        println!("{at:7.1} s: {} ({took:.1} s)", self.name);
        let to = BootInstant::now();
        scene.log.intervals.push((self.name, from, to));
        if self.explains_failures {
            scene.log.disruptions.push((from, to));
        }
    }
}

impl fmt::Debug for Fault<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Fault").field(&self.name).finish()
    }
}

/// The context passed to a fault's action: the seeded random generator and the fault log.
#[derive(Debug)]
pub struct FaultContext<'a> {
    pub(super) rng: fastrand::Rng,
    pub(super) ttl: Duration,
    /// When fault injection began.
    pub(super) start: BootInstant,
    pub(super) processes: &'a [Process],
    pub(super) log: FaultLog,
}

impl FaultContext<'_> {
    /// Returns the TTL of all claims.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns a random number in `0..below`.
    pub fn number(&mut self, below: usize) -> usize {
        self.rng.usize(..below)
    }

    /// Returns a random duration from `range`, in milliseconds.
    pub fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.u64(range))
    }

    /// Sleeps for a random duration from `millis`.
    pub fn wait(&mut self, millis: Range<u64>) {
        std::thread::sleep(self.millis(millis));
    }

    /// Runs `act`, which revokes claims without notifying their holders, and records the interval.
    ///
    /// `act` returns whether the server acknowledged the revocation. If it did not, the revocation
    /// is assumed to take effect at any time within the next TTL.
    pub fn revoke(&mut self, act: impl FnOnce() -> bool) {
        let since = BootInstant::now();
        let in_doubt_for = if act() { Duration::ZERO } else { self.ttl };
        self.log.revocations.push((since, BootInstant::now() + in_doubt_for));
    }

    /// Runs `act`, which restarts or replaces a server that may then lack claims. Their holders may report
    /// a loss, but the grace period must prevent an overlap. On an AP store, it may miss a holder that
    /// another fault keeps from the server.
    pub fn lose_claims(&mut self, act: impl FnOnce(&mut Self)) {
        let since = BootInstant::now();
        act(self);
        self.log.covered_losses.push((since, BootInstant::now()));
    }

    /// Runs `act`, which returns whether it may have caused a split brain, in which two servers grant the
    /// same key. Use it only where the backend's capabilities allow that.
    pub fn split_brain(&mut self, act: impl FnOnce(&mut Self) -> bool) {
        let since = BootInstant::now();
        if act(self) {
            self.log.split_brains.push((since, BootInstant::now()));
            self.note("split brain");
        }
    }

    /// Counts `event` in the report.
    pub fn note(&mut self, event: &'static str) {
        self.log.note(event, Duration::ZERO);
    }
}

/// The record of injected faults. Each pair of instants is a start and an end.
#[derive(Debug, Default)]
pub(super) struct FaultLog {
    /// The count and total duration for each name.
    counts: BTreeMap<&'static str, (usize, Duration)>,
    pub(super) intervals: Vec<(&'static str, BootInstant, BootInstant)>,
    /// The faults that can explain a lost lock or a timeout.
    pub(super) disruptions: Vec<(BootInstant, BootInstant)>,
    pub(super) revocations: Vec<(BootInstant, BootInstant)>,
    pub(super) volatile_losses: Vec<(BootInstant, BootInstant)>,
    pub(super) split_brains: Vec<(BootInstant, BootInstant)>,
    pub(super) stale_servers: Vec<(BootInstant, BootInstant)>,
    pub(super) covered_losses: Vec<(BootInstant, BootInstant)>,
    /// The faults after which grants did not resume in time.
    pub(super) without_recovery: Vec<&'static str>,
    unrecorded_losses: Vec<(BootInstant, BootInstant)>,
    worker_starts: Vec<(BootInstant, BootInstant)>,
    server_outages: Vec<(BootInstant, BootInstant)>,
    proxy_outages: Vec<(BootInstant, BootInstant)>,
    closed_sessions: Vec<(BootInstant, BootInstant)>,
}

/// Describes the faults in `logs` to the checker.
pub(super) fn context(logs: &[FaultLog], processes: usize, ttl: Duration) -> RunContext {
    let all = |list: fn(&FaultLog) -> &Vec<(BootInstant, BootInstant)>| {
        logs.iter().flat_map(list).copied().collect::<Vec<_>>()
    };
    let affecting = |is_affected: fn(usize) -> bool, intervals: Vec<_>| {
        let affected = (0..processes).filter(|process| is_affected(*process));
        let own = |process| intervals.iter().map(move |&(from, to)| Stall { process, from, to });
        affected.flat_map(own).collect::<Vec<_>>()
    };
    let worker_starts = all(|log| &log.worker_starts);
    let mut unnoticed = all(|log| &log.unrecorded_losses);
    unnoticed.retain(|&(since, end)| {
        worker_starts.iter().any(|&(from, to)| since <= to + ttl && from <= end + ttl)
    });

    RunContext {
        revocations: all(|log| &log.revocations),
        volatile_losses: [all(|log| &log.volatile_losses), unnoticed].concat(),
        covered_losses: all(|log| &log.covered_losses),
        cut_offs: [
            affecting(|_| true, all(|log| &log.server_outages)),
            affecting(Routes::is_proxied, all(|log| &log.proxy_outages)),
        ]
        .concat(),
        closed_sessions: affecting(Routes::is_proxied, all(|log| &log.closed_sessions)),
        split_brains: all(|log| &log.split_brains),
        stale_servers: all(|log| &log.stale_servers),
        ttl,
        faults: Some(all(|log| &log.disruptions)),
        ..RunContext::default()
    }
}

impl FaultLog {
    fn note(&mut self, event: &'static str, took: Duration) {
        let (count, total) = self.counts.entry(event).or_default();
        *count += 1;
        *total += took;
    }
}

impl fmt::Display for FaultLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (event, (count, total))) in self.counts.iter().enumerate() {
            let comma = if n == 0 { "" } else { ", " };
            write!(f, "{comma}{event} {count} times ({:.1} s)", total.as_secs_f64())?;
        }
        Ok(())
    }
}

/// Resets the connections, whose streams have lost bytes, and resumes forwarding.
fn stop_swallowing(proxy: &Proxy, toward: Toward) {
    // A client reconnects at once after the reset. Its new stream must not lose bytes too, which no TCP
    // connection does.
    proxy.hold(toward);
    proxy.disconnect(Disconnect::Reset);
    proxy.pass(toward);
}
