//! One trial: starts the holders, injects a fault, verifies that it took effect, and cleans up.

use std::io;
use std::time::Duration;

use lockkit_measure::history::Process;
use lockkit_measure::proxy::{Disconnect, Policy, Toward};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::INTERRUPTED;
use super::analysis::{self, Injection};
use super::command::FaultCommand;
use super::fault::Fault;
use super::holder::{Grant, Holder, nanos, now, wait_until};
use super::network::{Network, Route, proxy_failed};
use crate::cli::commands::compare::candidate::Candidate;
use crate::cli::commands::compare::fault_report::Outcome;
use crate::connect::registry;
use crate::{Error, Key, LockExt, Require, Token, Which, migration};

const HOLDERS: usize = 3;

/// Limits each step of the clean-up, because the store may still be unavailable.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// SQL strategies other than `table` keep a key's rows for a day or forever, so they use this key
/// instead of a random one.
const FIXED_KEY: &str = "measure:faults";

/// A store, with what its trials share.
pub(super) struct Subject<'a> {
    pub(super) candidate: &'a Candidate,
    key: String,
    /// The TTL of the next trial.
    pub(super) ttl: Duration,
    /// Whether the built-in faults have ended.
    runs_commands: bool,
    /// The result of the probe, once a network fault has needed it.
    network: Option<Result<Network, String>>,
}

impl<'a> Subject<'a> {
    pub(super) fn new(candidate: &'a Candidate) -> Self {
        let strategy = |url| registry::parse(url)?.0.into_params().text_or_empty("strategy");
        let mut strategies = migration::url::stores(&candidate.url).into_iter().map(strategy);
        let key = match strategies.any(|strategy| strategy.is_some_and(|name| name != "table")) {
            true => FIXED_KEY.to_owned(),
            false => format!("{FIXED_KEY}:{}", Token::new()),
        };
        let ttl = candidate.capabilities().smallest_ttl;
        Self { candidate, key, ttl, runs_commands: false, network: None }
    }

    /// Limits a wait for a grant. It covers a grace period, and an election, after which leases start again.
    fn grant_timeout(&self) -> Duration {
        // Only a command can cause a grace period.
        let grace_period = if self.runs_commands {
            self.candidate.clients[0].core().grace_period().unwrap_or_default()
        } else {
            Duration::ZERO
        };
        self.ttl * 3 + grace_period + Duration::from_secs(15)
    }
}

/// Runs a trial. If `interruption` completes first, the trial ends early but still cleans up.
pub(super) async fn run(
    subject: &mut Subject<'_>,
    fault: &Fault,
    interruption: impl Future<Output = ()>,
) -> Outcome {
    subject.runs_commands = fault.is_command();
    let declared = fault.declared(subject.candidate.capabilities(), false);
    let injection = Injection::new(subject.ttl, declared);
    let holders = Default::default();
    let routes = Default::default();
    let mut trial = Trial { subject, fault, holders, routes, command: None, injection };
    let evidence = tokio::select! {
        biased;
        () = interruption => Err(INTERRUPTED.to_owned()),
        evidence = trial.run() => evidence,
    };
    trial.clean_up().await;
    let histories: Vec<_> = trial.holders.iter().map(|h| h.history.lock().clone()).collect();
    analysis::outcome(&histories, &trial.injection, evidence)
}

struct Trial<'a, 'b> {
    subject: &'a mut Subject<'b>,
    fault: &'a Fault,
    holders: Vec<Holder>,
    /// One for each holder under a network fault, and otherwise none.
    routes: Vec<Route>,
    command: Option<FaultCommand>,
    injection: Injection,
}

impl Trial<'_, '_> {
    /// Fails unless there is evidence that the fault happened.
    async fn run(&mut self) -> Result<(), String> {
        self.start().await?;
        let healthy = |grant: &Grant| grant.released && grant.notified.is_none();
        self.wait_for_grant(healthy).await?;
        if self.fault.is_command() {
            let candidate = self.subject.candidate;
            let fault = self.fault;
            let safe = is_failover_safe(&candidate.url).await;
            let safe = safe.map_err(|error| format!("cannot inspect the deployment: {error}"))?;
            self.injection.declared = fault.declared(candidate.capabilities(), safe);
        }
        let sent = self.routes.iter().map(Route::sent).collect::<io::Result<Vec<_>>>();
        let sent = sent.map_err(proxy_failed)?;
        let fresh = nanos(self.subject.ttl / 8);
        let (target, grant) = self.wait_for_grant(|grant| grant.from + fresh > now()).await?;

        self.injection.from = Some(now());
        self.injection.target = self.fault.has_target().then_some((target, grant.requested));
        let injected =
            self.inject(target, grant, sent.get(target).map_or(&[], Vec::as_slice)).await;
        let healed = self.heal().await.map_err(injection_failed);
        let until = now();
        self.injection.until = Some(until);
        if injected.is_ok() {
            // A store that does not recover is a result.
            let _ = self.wait_for_grant(|grant| grant.from >= until).await;
        }
        // An earlier holder may still consider the lock held, and a failover may still be running.
        sleep(self.subject.ttl).await;
        injected.and(healed)?;
        self.verify(target, grant)
    }

    async fn start(&mut self) -> Result<(), String> {
        let Subject { candidate, key, ttl, network, .. } = &mut *self.subject;
        if self.fault.is_network() {
            let network = match network {
                Some(probed) => probed,
                None => network.insert(Network::probe(&candidate.url, key, *ttl).await),
            };
            let network = network.as_ref().map_err(String::clone)?;
            for _ in 0..HOLDERS {
                self.routes.push(network.route().map_err(proxy_failed)?);
            }
        }
        self.injection.start = now();
        for index in 0..HOLDERS {
            let url = self.routes.get(index).map_or(&candidate.url, |route| &route.url);
            self.holders.push(Holder::start(url, key, *ttl, false)?);
        }
        Ok(())
    }

    /// Waits until all holders are connected and one's last grant is `wanted`.
    async fn wait_for_grant(
        &mut self,
        wanted: impl Fn(&Grant) -> bool,
    ) -> Result<(usize, Grant), String> {
        let limit = self.subject.grant_timeout();
        let is_before_fault = self.injection.from.is_none();
        let found = wait_until(limit, || {
            if is_before_fault && self.holders.iter_mut().any(Holder::has_failed) {
                return Some(None);
            }
            if !self.holders.iter().all(|holder| holder.history.lock().connected) {
                return None;
            }
            let mut grants = self.holders.iter().map(Holder::last_grant).enumerate();
            grants.find_map(|(index, grant)| Some((index, grant.filter(&wanted)?))).map(Some)
        });
        found.await.flatten().ok_or_else(|| {
            let cause = self.holders.iter().find_map(Holder::last_error);
            let cause = cause.map_or_default(|error| format!(": {error}"));
            format!("the holders could not use the lock before the fault{cause}")
        })
    }

    /// Injects the fault and waits for its end. `target` has just received `grant`, and
    /// `sent_earlier` is its [`Route::sent`] from before that.
    async fn inject(
        &mut self,
        target: usize,
        grant: Grant,
        sent_earlier: &[u64],
    ) -> Result<(), String> {
        let ttl = self.subject.ttl;
        let mut host = None;
        if self.fault.has_target() {
            // Otherwise a guard that wrongly extends its deadline would be released unnoticed.
            self.holders[target].keep().map_err(injection_failed)?;
        }
        let started = match self.fault {
            Fault::Command { name, script, timeout } => {
                let command = FaultCommand::start(script, &self.subject.candidate.name, name)?;
                return self.command.insert(command).wait(*timeout).await;
            }
            Fault::Kill => {
                self.holders[target].crash();
                return Ok(());
            }
            Fault::Reset => {
                // The holder's first, before it can release the lock.
                let mut routes = self.routes.iter().cycle().skip(target).take(HOLDERS);
                let reset = |route: &Route| -> io::Result<usize> {
                    route.proxies.iter().map(|proxy| proxy.cut(Disconnect::Reset)).sum()
                };
                let counts: io::Result<Vec<_>> = routes.by_ref().map(reset).collect();
                self.injection.active = now();
                return match counts.map_err(proxy_failed)?.first() {
                    Some(1..) => Ok(()),
                    _ => Err("the holder had no connection to reset".to_owned()),
                };
            }
            Fault::Pause => {
                self.injection.paused = true;
                self.holders[target].process.signal(Signal::STOP)
            }
            Fault::Partition => self.routes[target].set_policy(Policy::Hold),
            Fault::Slow => self.routes.iter().try_for_each(|route| route.set_delay(ttl / 30)),
            Fault::Host => self.routes[target].sent().and_then(|sent| {
                // A queued waiter can be granted the lock without sending anything.
                let traffic = |&i: &usize| (sent[i] - sent_earlier[i], sent[i]);
                let busiest = (0..sent.len()).max_by_key(traffic);
                let index = *host.insert(busiest.unwrap_or_default());
                let mut proxies = self.routes.iter().map(|route| &route.proxies[index]);
                proxies.try_for_each(|proxy| proxy.set_policy(Toward::Both, Policy::Hold))
            }),
        };
        started.map_err(injection_failed)?;
        self.injection.active = now();
        let affected_bytes = || {
            let Some(route) = self.routes.get(target) else { return Ok(None) };
            let sent = route.sent().map_err(proxy_failed)?;
            Ok::<_, String>(Some(host.map_or_else(|| sent.iter().sum(), |host| sent[host])))
        };
        let before: Option<u64> = affected_bytes()?;
        sleep(ttl * 4 / 3).await;
        if self.fault.has_target() {
            // The store may have granted a longer lease than requested.
            let has_written = |rival: Grant| rival.from > grant.from && rival.until > rival.from;
            let rival = || self.holders.iter().find(|h| h.last_grant().is_some_and(has_written));
            wait_until(self.subject.grant_timeout(), rival).await;
        }
        if before.is_some() && affected_bytes()? == before {
            return Err("none of the holder's traffic met the fault".to_owned());
        }
        Ok(())
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        self.holders.iter_mut().map(|holder| &mut holder.process)
    }

    async fn heal(&mut self) -> io::Result<()> {
        if let Some(command) = &mut self.command {
            command.terminate().await;
        }
        let resumed = self.processes().try_for_each(|process| process.signal(Signal::CONT));
        self.routes.iter().try_for_each(Route::heal).and(resumed)
    }

    /// Verifies from the history that the fault met a held lock, and that it was the only fault.
    fn verify(&mut self, target: usize, grant: Grant) -> Result<(), String> {
        let killed = (*self.fault == Fault::Kill).then_some(target);
        if (0..HOLDERS)
            .any(|index| Some(index) != killed && self.holders[index].process.has_exited())
        {
            return Err("a holder process ended unexpectedly".to_owned());
        }
        let history = self.holders[target].history.lock();
        let grant =
            history.grants.iter().find(|g| g.requested == grant.requested).unwrap_or(&grant);
        let from = self.injection.from.unwrap_or_default();
        let ended = grant.deadline < from || grant.notified.is_some_and(|at| at < from);
        let released = self.fault.has_target() || grant.until < self.injection.active.max(from);
        if ended || (grant.released && released) {
            return Err("the holder no longer held the lock when the fault started".to_owned());
        }
        if self.fault.has_target() && killed.is_none() && grant.notified.is_none() {
            return Err(
                "the holder kept its lock, so the fault did not stop its renewals".to_owned()
            );
        }
        Ok(())
    }

    async fn clean_up(&mut self) {
        let _ = self.heal().await;
        self.injection.end = now();
        self.processes().for_each(Process::stop);
        let exited = || self.processes().all(Process::has_exited).then_some(());
        wait_until(CLEANUP_TIMEOUT, exited).await;
        self.processes().for_each(Process::kill);
        self.routes.clear();

        // Release what a killed or disconnected holder has left. Otherwise it expires.
        let Subject { candidate, key, .. } = &*self.subject;
        let claims: Vec<_> = match key == FIXED_KEY {
            // Another run may be using this key.
            true => self
                .holders
                .iter()
                .filter_map(|h| h.last_grant()?.fence.map(Which::Fence))
                .collect(),
            false => vec![Which::Whoever],
        };
        let Ok(key) = Key::new(key.as_str()) else { return };
        let release = async {
            for which in claims {
                let _ = candidate.clients[0].force_release(&key, which).await;
            }
        };
        let _ = timeout(CLEANUP_TIMEOUT, release).await;
    }
}

/// Asks a new client, because an earlier command may have changed the deployment.
async fn is_failover_safe(url: &str) -> crate::Result<bool> {
    match crate::connect_with(url, Require::nothing().failover_safe()).await {
        Ok(client) => {
            client.close(CLEANUP_TIMEOUT).await;
            Ok(true)
        }
        Err(Error::Unsupported(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

fn injection_failed(error: io::Error) -> String {
    format!("cannot control the fault: {error}")
}
