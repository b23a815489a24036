//! Decides whether a case found a bug, or proved nothing because the machine was starved.

use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use crate::cases::case::Case;
use crate::fixture::check::{has_failed_assertion, has_safety_failure};
use crate::fixture::leases::Lapse;
use crate::fixture::simulated::is_simulated;
use crate::fixture::{leases, timing};
use crate::util::stall;

/// Stalls explain a lapse if they cover this share of it. The share is small because the stall
/// monitor mostly sleeps, so the kernel delays it far less than a busy server. An idle machine
/// has almost no stalls.
const EXPLAINING_SHARE: f64 = 0.01;

/// The result of one run of a case. The values are the exit codes of its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed = 0,
    /// A failure that is never repeated.
    Failed = 101,
    /// The case had only [timing failures](crate::fixture::timing).
    Late = 102,
    /// The case failed without a safety violation, after a [`Lapse`] that coincided with stalls.
    Starved = 103,
}

impl Verdict {
    /// Judges the case that has just ended in this process, and prints the reason as the last line.
    pub(crate) fn of_this_process(case: &Case, panicked: bool) -> Self {
        let history = leases::history();
        let mut violation = history.violation();
        // A lost claim does not fail a case by itself, but a stall does not excuse it.
        if panicked && violation.is_none() {
            violation = history.vanished_claim();
        }
        let late = timing::take_failures().join("; ");
        let (verdict, reason) = if let Some(violation) = violation {
            (Self::Failed, format!("safety violation: {violation}"))
        } else if has_safety_failure() || (case.is_safety() && has_failed_assertion()) {
            (Self::Failed, "safety violation: see the assertion above".to_owned())
        } else if panicked {
            // Stalls have no effect on simulated time.
            let lapses = if is_simulated() { &[] } else { &history.lapses[..] };
            explain_panic(lapses, |lapse| stall::between(lapse.start, lapse.end))
        } else if late.is_empty() {
            return Self::Passed;
        } else {
            (Self::Late, format!("timing failure: {late}"))
        };
        eprintln!("{reason}");
        verdict
    }

    pub(crate) fn of_exit(status: ExitStatus) -> Self {
        let mut verdicts = [Self::Passed, Self::Late, Self::Starved].into_iter();
        verdicts.find(|verdict| status.code() == Some(*verdict as i32)).unwrap_or(Self::Failed)
    }

    pub(crate) fn exit_code(self) -> ExitCode {
        ExitCode::from(self as u8)
    }
}

/// Explains a failure in which no client acquired a key before its holder's deadline.
fn explain_panic(lapses: &[Lapse], stalled: impl Fn(&Lapse) -> Duration) -> (Verdict, String) {
    let measure = |lapse: &Lapse| {
        let stalled = stalled(lapse);
        let length = lapse.end.since(lapse.start);
        let share = stalled.as_secs_f64() / length.as_secs_f64().max(f64::EPSILON);
        (share, format!("{} after {length:.1?}, with {stalled:.0?} of stalls; ", lapse.what))
    };
    let worst = lapses.iter().map(measure).max_by(|a, b| a.0.total_cmp(&b.0));
    let (share, lapse) = worst.unwrap_or_default();
    let (verdict, cause) = if share >= EXPLAINING_SHARE {
        (Verdict::Starved, "starved machine")
    } else {
        (Verdict::Failed, "not explained by a stall")
    };
    (verdict, format!("{cause}: {lapse}no two holders, and no fencing token out of order"))
}

#[cfg(test)]
mod tests {
    use lockkit_core::BootInstant;

    use super::*;

    #[test]
    fn only_a_stall_during_a_lapse_explains_a_failure() {
        let start = BootInstant::now();
        let lapses = [Lapse { what: String::new(), start, end: start + Duration::from_secs(1) }];
        let verdict = |lapses, millis| explain_panic(lapses, |_| Duration::from_millis(millis)).0;
        assert_eq!(verdict(&lapses[..0], 400), Verdict::Failed);
        assert_eq!(verdict(&lapses, 5), Verdict::Failed);
        assert_eq!(verdict(&lapses, 400), Verdict::Starved);
    }
}
