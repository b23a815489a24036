//! Injects faults while holder processes contend for one key, one fault and one store at a time.
//!
//! After a signal, the current trial still ends its holders and releases its key, and the reports
//! are still written.

mod analysis;
mod command;
pub(super) mod fault;
pub(super) mod holder;
pub(crate) mod holder_program;
mod network;
mod trial;

use std::time::Duration;

use self::fault::Fault;
use self::trial::Subject;
use super::args::{CompareArgs, MAX_FAULT_TTL};
use super::candidate::Candidate;
use super::fault_report::{Outcome, Trial};
use super::measure::progress_bar;
use super::report::{Report, Service};
use crate::cli::output::exit::Exit;
use crate::cli::output::{escaped, stderr};
use crate::cli::process::signals::Signals;
use crate::cli::store::location;

const INTERRUPTED: &str = "the run was interrupted";

const DEFAULT_TTL: Duration = Duration::from_secs(3);

/// On a busy machine, a fault can miss the hold that it was aimed at.
const BUILT_IN_RETRIES: u32 = 1;

/// Each fault, with each store that it can happen to.
fn trials<'a>(
    faults: &'a [Fault],
    candidates: &'a [Candidate],
) -> impl Iterator<Item = (&'a Fault, &'a Candidate)> {
    let all = faults.iter().flat_map(|fault| candidates.iter().map(move |each| (fault, each)));
    all.filter(|(fault, candidate)| network::exemption(fault, &candidate.url).is_none())
}

/// Prints how long the trials will take.
pub(super) fn announce(args: &CompareArgs, faults: &[Fault], candidates: &[Candidate]) {
    if faults.is_empty() {
        return;
    }
    let duration = |(fault, candidate): (&Fault, &Candidate)| {
        ttl(args, fault, candidate) * if fault.is_command() { 2 } else { 3 }
    };
    let total: Duration = trials(faults, candidates).map(duration).sum();
    let total = humantime::format_duration(Duration::from_secs(total.as_secs().max(1)));
    let commands = match faults.iter().any(Fault::is_command) {
        true => ", plus the run time of the commands",
        false => "",
    };
    stderr::print(format!("the faults follow the workloads and take about {total}{commands}"));
}

/// Adds one trial per fault to each store of `report`. After a signal, the remaining trials are
/// not tested, and the result is the signal's exit status.
pub(super) async fn run(
    args: &CompareArgs,
    faults: &[Fault],
    candidates: &[Candidate],
    report: &mut Report,
    signals: &mut Signals,
) -> Option<Exit> {
    if faults.is_empty() {
        return None;
    }
    let mut subjects: Vec<_> = candidates.iter().map(Subject::new).collect();
    let mut number = 0;
    let total = trials(faults, candidates).count();
    let progress = progress_bar(total as u64);
    let mut interruption = None;
    // Services may share servers, so no command runs before the last built-in fault.
    for fault in faults {
        if fault.is_command() {
            // The command's output would garble the bar.
            progress.finish_and_clear();
        }
        for (subject, service) in subjects.iter_mut().zip(&mut report.services) {
            subject.ttl = ttl(args, fault, subject.candidate);
            let exemption = network::exemption(fault, &subject.candidate.url);
            let outcome = if let Some(reason) = exemption {
                Outcome::NotTested { reason: reason.to_owned() }
            } else if interruption.is_some() {
                Outcome::NotTested { reason: INTERRUPTED.to_owned() }
            } else {
                number += 1;
                let label = format!("{}: {}", service.name, fault.name());
                if progress.is_hidden() || progress.is_finished() {
                    stderr::print(format!("fault {number} of {total}: {label}"));
                } else {
                    progress.set_message(escaped(&label));
                }
                let mut retries = if fault.is_command() { 0 } else { BUILT_IN_RETRIES };
                loop {
                    let signal = async {
                        interruption = Some(Exit::signal(signals.next().await, "injecting faults"));
                    };
                    match trial::run(subject, fault, signal).await {
                        Outcome::NotTested { .. } if retries > 0 && interruption.is_none() => {
                            retries -= 1;
                        }
                        outcome => break outcome,
                    }
                }
            };
            service.injected_faults.push(Trial {
                fault: fault.name().to_owned(),
                custom: fault.is_command(),
                not_applicable: exemption.is_some(),
                outcome,
            });
            progress.set_position(number);
        }
    }
    // A signal may have arrived during the last clean-up.
    let late = || signals.try_receive().map(|late| Exit::signal(late.signal, "injecting faults"));
    interruption.or_else(late)
}

/// Returns why `--strict` fails `service`, if none of the built-in network faults was tested, or none
/// of the others. One untested fault is tolerated, because a stall of the machine can spoil it.
pub(super) fn gap(faults: &[Fault], service: &Service) -> Option<String> {
    for (kind, is_network) in [("network", true), ("process", false)] {
        let is_of_kind = |fault: &&Fault| !fault.is_command() && fault.is_network() == is_network;
        let trials = faults.iter().filter(is_of_kind).filter_map(|f| service.trial(f.name()));
        let mut applicable = trials.filter(|trial| !trial.not_applicable);

        if let Some(Trial { outcome: Outcome::NotTested { reason }, .. }) = applicable.next()
            && applicable.all(|trial| trial.observed().is_none())
        {
            return Some(format!("{}: no {kind} fault was tested: {reason}", service.name));
        }
    }
    None
}

/// The built-in faults scale with the TTL, so they need not wait for a long one.
fn ttl(args: &CompareArgs, fault: &Fault, candidate: &Candidate) -> Duration {
    let uses_url = fault.is_command() && location::has_parameter(&candidate.url, "ttl");
    let from_url = uses_url.then(|| candidate.clients[0].core().settings().ttl.min(MAX_FAULT_TTL));
    let ttl = args.fault_ttl.or(from_url).unwrap_or(DEFAULT_TTL);
    ttl.max(candidate.capabilities().smallest_ttl)
}
