//! What a run has compared with its baseline, and what it has not.

use lockkit_core::support::Check;

use super::baseline::{Comparison, only_in};
use super::deployment::Deployment;
use super::fault_report::{Effect, Outcome, Trial};
use super::report::{Report, Service};

/// One sentence for what was compared, and one for what was not. `renamed` has the baseline's names
/// of stores that have another one now.
pub(super) fn describe(
    baseline: &Report,
    now: &Report,
    comparisons: &[Comparison],
    renamed: &[(String, String)],
) -> String {
    let mut compared = Vec::new();
    let mut omitted = Vec::new();
    for service in &now.services {
        let name = &service.name;
        let Some(before) = baseline.service(name) else {
            omitted.push(format!("{name}, which is not in the baseline"));
            continue;
        };
        let (done, not_done) = aspects(before, service, comparisons);
        let former = renamed.iter().find(|(_, new)| new == name);
        let former = former.map_or_default(|(old, _)| format!(", formerly {old}"));
        compared.push(format!("{name}{former} ({})", done.join(", ")));
        if !not_done.is_empty() {
            omitted.push(format!("{name} ({})", not_done.join(", ")));
        }
    }
    let dropped = only_in(baseline, now).into_iter();
    omitted.extend(dropped.map(|name| format!("{name}, which is only in the baseline")));
    let omitted = if omitted.is_empty() { "nothing".to_owned() } else { omitted.join("; ") };
    format!("Compared with the baseline: {}. Not compared: {omitted}.", compared.join("; "))
}

/// Returns the aspects of a store that were compared, and those that were not.
fn aspects(
    before: &Service,
    now: &Service,
    comparisons: &[Comparison],
) -> (Vec<String>, Vec<String>) {
    let has_settings =
        |service: &Service| service.deployment.as_ref().is_some_and(Deployment::was_read);
    let speed =
        if before.capabilities.backend == now.capabilities.backend { "speed" } else { "rate" };
    let mut all = vec![
        ("capabilities".to_owned(), true),
        ("verdict".to_owned(), before.verdict.is_some()),
        ("settings".to_owned(), has_settings(before) && has_settings(now)),
        (speed.to_owned(), comparisons.iter().any(|each| each.service == now.name)),
    ];
    if has_settings(before) && has_settings(now) {
        let lasting = Check::ALL.iter().filter(|check| !check.is_momentary());
        let lacks = |service: &Service, name: &str| {
            let checks = service.deployment.as_ref().and_then(|found| found.checks.as_ref());
            checks.is_some_and(|checks| checks.iter().all(|check| check != name))
        };
        let names = lasting.map(|check| check.name()).filter(|n| lacks(before, n) || lacks(now, n));
        all.extend(names.map(|name| (format!("the check {name}"), false)));
    }
    for trial in now.injected_faults.iter().filter(|trial| !trial.not_applicable) {
        let is_conclusive = |service: &Service| {
            service.trial(&trial.fault).and_then(Trial::effect) == Some(Effect::Observed)
        };
        all.push((format!("`{}`", trial.fault), is_conclusive(before) && is_conclusive(now)));
    }
    let dropped = before.injected_faults.iter().filter(|trial| now.trial(&trial.fault).is_none());
    all.extend(dropped.map(|trial| (format!("`{}`", trial.fault), false)));
    if before.injected_faults.is_empty() && now.injected_faults.is_empty() {
        all.push(("faults".to_owned(), false));
    }
    let select = |wanted| {
        all.iter().filter(|(_, done)| *done == wanted).map(|(name, _)| name.clone()).collect()
    };
    (select(true), select(false))
}

/// The reasons for which `--strict` fails the run.
pub(super) fn gaps(baseline: Option<&Report>, now: &Report) -> Vec<String> {
    let mut gaps = Vec::new();
    if let Some(baseline) = baseline {
        // A new store has nothing to be worse than, but a dropped one escapes every check.
        let dropped = only_in(baseline, now).into_iter();
        gaps.extend(dropped.map(|name| format!("{name} is in the baseline, but was not measured")));
    }
    for service in &now.services {
        let name = &service.name;
        for trial in service.injected_faults.iter().filter(|trial| trial.custom) {
            if let Outcome::NotTested { reason } = &trial.outcome {
                gaps.push(format!("{name}: the fault `{}` was not tested: {reason}", trial.fault));
            }
        }
    }
    gaps
}
