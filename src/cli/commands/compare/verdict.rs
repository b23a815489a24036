//! Adds what a run has observed to the verdict from a store's deployment.

use super::fault_report::Effect;
use super::report::Service;
use crate::cli::commands::doctor::{Rating, Verdict};

pub(super) fn with_observations(mut verdict: Verdict, service: &Service) -> Verdict {
    if !service.is_safe() {
        return Verdict::plain(Rating::Unsafe, "a safety violation was observed; see the summary");
    }
    let overlaps = service.tested_faults().filter(|(_, observed)| observed.two_holders_ms > 0);
    let overlaps = overlaps.map(|(fault, _)| fault).collect::<Vec<_>>().join(", ");
    if !overlaps.is_empty() {
        let observed = format!("two holders in {overlaps} (declared)");
        if verdict.rating == Rating::Correctness {
            // An earlier fault has changed the deployment since it was examined.
            return Verdict::plain(Rating::EfficiencyOnly, observed);
        }
        verdict.rating = Rating::EfficiencyOnly;
        verdict.reason = format!("{observed}; {}", verdict.reason);
        verdict.headline = Some(observed);
        return verdict;
    }
    let survived = service.injected_faults.iter().filter(|t| t.effect() == Some(Effect::Observed));
    let survived = survived.map(|trial| &*trial.fault).collect::<Vec<_>>().join(", ");
    if verdict.rating == Rating::Correctness && !survived.is_empty() {
        verdict.reason = format!("{}; no overlap in {survived}", verdict.reason);
    }
    verdict
}
