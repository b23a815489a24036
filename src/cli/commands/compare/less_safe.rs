//! Detects a store that is less safe than in the baseline.
//!
//! Each rule ignores results that can differ between two runs of an unchanged deployment, so a
//! change needs no confirmation.
//!
//! Gaps, recovery times, errors and the order of notifications are such results, so they are not
//! compared.

use lockkit_core::support::Check;

use super::deployment::{Deployment, Failure, Warning};
use super::fault_report::{Outcome, Trial};
use super::report::{Report, Service};
use crate::cli::commands::doctor::Rating;
use crate::cli::output::capabilities::CapabilityReport;

// The values of each capability, from the weakest to the strongest.
const CONSISTENCY: &[&str] = &["AP", "CP"];
const FENCING: &[&str] =
    &["none", "unless the server crashes", "unless a clock steps back", "strict"];
const FAILOVER: &[&str] = &["unsafe", "safe if synchronous", "safe"];

/// Describes each change, starting with the name of its store. If a signal interrupted the run,
/// an untested fault is not a change.
pub(super) fn changes(baseline: &Report, now: &Report, was_interrupted: bool) -> Vec<String> {
    let mut all = Vec::new();
    for now in &now.services {
        let Some(before) = baseline.service(&now.name) else { continue };
        let mut changes = weaker_capabilities(&before.capabilities, &now.capabilities);
        if let (Some(before), Some(now)) = (&before.deployment, &now.deployment) {
            if before.was_read() && !now.was_read() {
                changes.push("the servers' settings can no longer be read".to_owned());
            }
            changes.extend(match &before.checks {
                Some(checks) => new_failures(before, checks, now),
                None => new_warnings(before, now),
            });
        }
        changes.extend(worse_verdict(before, now));
        for trial in &now.injected_faults {
            if !was_interrupted || matches!(trial.outcome, Outcome::Tested(_)) {
                changes.extend(worse_trial(before, trial));
            }
        }
        all.extend(changes.iter().map(|change| format!("{}: {change}", now.name)));
    }
    all
}

fn weaker_capabilities(before: &CapabilityReport, now: &CapabilityReport) -> Vec<String> {
    let weaker = |name, order: &[&str], before: Option<&String>, now: Option<&String>| {
        let before = before?;
        let now = now?;
        let rank = |value| order.iter().position(|known| known == value);
        (rank(now)? < rank(before)?).then(|| format!("{name} changed from `{before}` to `{now}`"))
    };
    let changes = [
        weaker("consistency", CONSISTENCY, Some(&before.consistency), Some(&now.consistency)),
        weaker("fencing", FENCING, Some(&before.fence), Some(&now.fence)),
        weaker("failover", FAILOVER, before.failover.as_ref(), now.failover.as_ref()),
    ];
    changes.into_iter().flatten().collect()
}

/// Only a loss of correctness counts. From an unknown verdict, the deployment may be unchanged.
fn worse_verdict(before: &Service, now: &Service) -> Option<String> {
    let before = before.verdict.as_ref()?.rating;
    let now = now.verdict.as_ref()?.rating;
    (before == Rating::Correctness && now != before)
        .then(|| format!("the verdict changed from `{before}` to `{now}`"))
}

/// The failures of durability, from the mildest to the worst.
const DURABILITY: [Check; 3] = [Check::FsyncInterval, Check::NoFsync, Check::Persistence];

/// Reports failures of the `checks` that were made `before`.
fn new_failures(before: &Deployment, checks: &[String], now: &Deployment) -> Vec<String> {
    let durability = |failure: &Failure| DURABILITY.iter().position(|c| c.name() == failure.name);
    let worst = |deployment: &Deployment| deployment.failures.iter().filter_map(durability).max();
    let is_new = |failure: &&Failure| {
        let count =
            |all: &Deployment| all.failures.iter().filter(|f| f.name == failure.name).count();
        let has_improved = durability(failure).is_some() && worst(now) < worst(before);
        checks.contains(&failure.name)
            && count(now) > count(before)
            && !before.failures.contains(failure)
            && !has_improved
    };
    let new = now.failures.iter().filter(is_new);
    new.map(|failure| format!("new `{}` warning: {}", failure.check, failure.text)).collect()
}

/// For a baseline without named checks. Warnings are counted per check, because a text may contain a version or be reworded.
fn new_warnings(before: &Deployment, now: &Deployment) -> Vec<String> {
    if !before.was_read() {
        return Vec::new();
    }
    let is_new = |warning: &&Warning| {
        let count = |deployment: &Deployment| {
            deployment.lasting_warnings().filter(|other| other.check == warning.check).count()
        };
        count(now) > count(before) && before.warnings.iter().all(|old| old.text != warning.text)
    };
    let new = now.lasting_warnings().filter(is_new);
    new.map(|warning| format!("new `{}` warning: {}", warning.check, warning.text)).collect()
}

fn worse_trial(before: &Service, trial: &Trial) -> Vec<String> {
    let fault = &trial.fault;
    let Some((_, old)) = before.tested_faults().find(|(name, _)| name == fault) else {
        return Vec::new();
    };
    let now = match &trial.outcome {
        Outcome::Tested(now) => now,
        Outcome::NotTested { reason } => {
            return vec![format!("the fault `{fault}` is no longer tested: {reason}")];
        }
    };
    // Only the user's own faults can affect the servers.
    let may_lose_grants = trial.custom && may_lose_grants(before);
    let may_overlap = may_lose_grants || before.capabilities.lease == "connection";
    let may_accept = may_lose_grants || !before.capabilities.has_fencing_tokens();
    let mut changes = Vec::new();
    if old.recovery_ms.is_some() && now.recovery_ms.is_none() {
        changes.push(format!("no recovery from `{fault}`"));
    }
    if !may_overlap && old.two_holders_ms == 0 && now.two_holders_ms > 0 {
        changes.push(format!("two holders for {} ms under `{fault}`", now.two_holders_ms));
    }
    let accepted = now.stale_writes.saturating_sub(now.stale_writes_rejected);
    if !may_accept && old.stale_writes <= old.stale_writes_rejected && accepted > 0 {
        changes.push(format!("{accepted} stale writes not rejected under `{fault}`"));
    }
    changes
}

/// Whether `service` was known to be able to lose a grant in a server fault. If so, a trial without
/// two holders was luck.
fn may_lose_grants(service: &Service) -> bool {
    if let Some(verdict) = &service.verdict {
        return verdict.rating != Rating::Correctness;
    }
    let capabilities = &service.capabilities;
    capabilities.consistency != "CP"
        || capabilities.failover.as_deref() == Some("unsafe")
        || service.deployment.iter().any(|found| found.lasting_warnings().next().is_some())
}

#[cfg(test)]
mod tests {
    use super::super::deployment::Server;
    use super::super::fault_report::Observed;
    use super::super::report::GOLDEN;
    use super::*;
    use crate::cli::commands::doctor::Verdict;

    fn changes(baseline: &Report, now: &Report) -> Vec<String> {
        super::changes(baseline, now, false)
    }

    /// A CP store with strict fencing tokens, and no warnings or overlaps.
    fn report(change: impl FnOnce(&mut Service)) -> Report {
        let mut report: Report = serde_json::from_str(GOLDEN).unwrap();
        let service = &mut report.services[0];
        service.capabilities.failover = Some("safe if synchronous".to_owned());
        let server = Server { version: Some("1".to_owned()), ..Server::default() };
        service.deployment = Some(Deployment { servers: vec![server], ..Deployment::default() });
        for (fault, custom) in [("pause", false), ("failover", true)] {
            let outcome = Outcome::Tested(Box::default());
            service.injected_faults.push(Trial {
                fault: fault.to_owned(),
                custom,
                not_applicable: false,
                outcome,
            });
        }
        change(service);
        report
    }

    fn warn(service: &mut Service, check: &str, text: &str) {
        let check = check.into();
        let text = text.into();
        let servers = vec!["server 1".into()];
        service.deployment.as_mut().unwrap().warnings.push(Warning { check, servers, text });
    }

    fn overlap(service: &mut Service) {
        let two_holders_ms = 40;
        let stale_writes = 3;
        let stale_writes_rejected = 1;
        for trial in &mut service.injected_faults {
            let observed =
                Observed { two_holders_ms, stale_writes, stale_writes_rejected, ..<_>::default() };
            trial.outcome = Outcome::Tested(Box::new(observed));
        }
    }

    #[test]
    fn an_overlap_counts_unless_the_baseline_had_reason_to_expect_it() {
        let all = [
            "sqlite: two holders for 40 ms under `pause`",
            "sqlite: 2 stale writes not rejected under `pause`",
            "sqlite: two holders for 40 ms under `failover`",
            "sqlite: 2 stale writes not rejected under `failover`",
        ];
        let check = |setup: fn(&mut Service), expected: &[usize]| {
            let mut now = report(setup);
            overlap(&mut now.services[0]);
            let expected: Vec<_> = expected.iter().map(|&index| all[index]).collect();
            assert_eq!(changes(&report(setup), &now), expected);
        };
        check(|_| {}, &[0, 1, 2, 3]);
        check(overlap, &[]);
        check(|s| s.capabilities.consistency = "AP".into(), &[0, 1]);
        check(|s| s.capabilities.failover = Some("unsafe".into()), &[0, 1]);
        check(|s| warn(s, "role", "an asynchronous standby"), &[0, 1]);
        check(|s| s.capabilities.lease = "connection".into(), &[1, 3]);
        check(|s| s.capabilities.fence = "none".into(), &[0, 2]);
    }

    #[test]
    fn a_lost_recovery_counts() {
        let recovers = report(|service| {
            let observed = Observed { recovery_ms: Some(5), ..Observed::default() };
            service.injected_faults[1].outcome = Outcome::Tested(Box::new(observed));
        });
        assert_eq!(changes(&recovers, &report(|_| {})), ["sqlite: no recovery from `failover`"]);
        assert!(changes(&report(|_| {}), &recovers).is_empty());
    }

    /// Records that the `checks` were made, and that the one with this `name` has failed.
    fn fail(service: &mut Service, checks: &[&str], name: &str) {
        let deployment = service.deployment.as_mut().unwrap();
        deployment.checks = Some(checks.iter().map(ToString::to_string).collect());
        let text = name.to_owned();
        deployment.failures = vec![Failure { name: name.into(), check: "disk".into(), text }];
    }

    #[test]
    fn a_failure_counts_only_if_it_was_checked() {
        let before = report(|service| fail(service, &["eviction"], "eviction"));
        let now = report(|service| fail(service, &["eviction", "no-fsync"], "no-fsync"));
        assert!(changes(&before, &now).is_empty());
    }

    #[test]
    fn a_selected_fault_must_still_be_tested() {
        let untested =
            report(|s| s.injected_faults[1].outcome = Outcome::NotTested { reason: "why".into() });
        assert!(super::changes(&report(|_| {}), &untested, true).is_empty());
        let expected = ["sqlite: the fault `failover` is no longer tested: why"];
        assert_eq!(changes(&report(|_| {}), &untested), expected);
        assert!(changes(&untested, &untested).is_empty());
        assert!(changes(&report(|_| {}), &report(|s| s.injected_faults.clear())).is_empty());
    }

    /// Checks a change between every pair of `values`. Only those in `worse` must be reported.
    fn check_pairs<T: Copy + PartialEq + std::fmt::Debug>(
        values: &[T],
        set: impl Fn(&mut Service, T),
        worse: &[(T, T)],
    ) {
        for &before in values {
            for &now in values {
                let found = changes(&report(|s| set(s, before)), &report(|s| set(s, now)));
                let expected = usize::from(worse.contains(&(before, now)));
                assert_eq!(found.len(), expected, "from {before:?} to {now:?}: {found:?}");
            }
        }
    }

    /// The pairs whose second value comes after the first.
    fn descents<T: Copy>(best_first: &[T]) -> Vec<(T, T)> {
        let from = |index| best_first[index + 1..].iter().map(move |&now| (best_first[index], now));
        (0..best_first.len()).flat_map(from).collect()
    }

    #[test]
    fn every_loss_of_correctness_counts() {
        use Rating::{Correctness, EfficiencyOnly, Unknown, Unsafe};
        let set = |service: &mut Service, rating| {
            service.verdict = Some(Verdict::plain(rating, ""));
        };
        let worse = [(Correctness, EfficiencyOnly), (Correctness, Unsafe), (Correctness, Unknown)];
        check_pairs(&[Correctness, EfficiencyOnly, Unsafe, Unknown], set, &worse);
    }

    #[test]
    fn every_step_down_of_a_capability_counts() {
        let check = |best_first: &[&'static str], set: fn(&mut CapabilityReport, String)| {
            let set =
                |service: &mut Service, value: &str| set(&mut service.capabilities, value.into());
            check_pairs(best_first, set, &descents(best_first));
        };
        check(&["CP", "AP"], |report, value| report.consistency = value);
        let fencing = ["strict", "unless a clock steps back", "unless the server crashes", "none"];
        check(&fencing, |report, value| report.fence = value);
        let failover = ["safe", "safe if synchronous", "unsafe"];
        check(&failover, |report, value| report.failover = Some(value));
    }

    #[test]
    fn every_step_down_of_durability_counts() {
        let best_first = ["fsync-interval", "no-fsync", "persistence"];
        let set = |service: &mut Service, name| fail(service, &best_first, name);
        check_pairs(&best_first, set, &descents(&best_first));
    }

    #[test]
    fn only_weaker_capabilities_count() {
        let weak = report(|service| {
            service.capabilities.consistency = "AP".into();
            service.capabilities.fence = "none".into();
            service.capabilities.failover = Some("unsafe".into());
        });
        let expected = [
            "sqlite: consistency changed from `CP` to `AP`",
            "sqlite: fencing changed from `strict` to `none`",
            "sqlite: failover changed from `safe if synchronous` to `unsafe`",
        ];
        assert_eq!(changes(&report(|_| {}), &weak), expected);
        assert!(changes(&weak, &report(|_| {})).is_empty());
    }

    #[test]
    fn only_additional_lasting_warnings_count() {
        let before = report(|service| warn(service, "backend", "replicas"));
        assert!(changes(&before, &report(|s| warn(s, "backend", "reworded"))).is_empty());
        let now = report(|service| {
            warn(service, "backend", "replicas");
            warn(service, "backend", "eviction");
            warn(service, "clock", "2 s behind");
            warn(service, "backend", "a host was slow");
            service.deployment.as_mut().unwrap().warnings[3].servers.clear();
        });
        assert_eq!(changes(&before, &now), ["sqlite: new `backend` warning: eviction"]);
        let unread = report(|service| service.deployment = Some(Deployment::default()));
        assert!(changes(&unread, &now).is_empty());
    }

    #[test]
    fn what_an_older_baseline_does_not_record_is_not_compared() {
        let now = report(|service| {
            warn(service, "disk", "no fsync");
            overlap(service);
            service.capabilities.failover = Some("unsafe".into());
        });
        assert!(changes(&serde_json::from_str(GOLDEN).unwrap(), &now).is_empty());
    }
}
