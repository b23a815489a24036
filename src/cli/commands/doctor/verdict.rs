//! What a store can be relied on for, from its capabilities and findings.

use std::cmp::Reverse;
use std::fmt;

use crate::{Capabilities, Capability, Failover, LeaseKind};
use lockkit_core::support::{Check, Consequence, Finding, Status};
use serde::{Deserialize, Serialize};

/// The values of the JSON form are stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Rating {
    /// No known fault admits two holders.
    Correctness,
    /// Some fault does, so the lock can only avoid duplicate work.
    EfficiencyOnly,
    /// `compare` has observed a safety violation.
    Unsafe,
    /// A check that decides between the first two could not be made.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) rating: Rating,
    pub(crate) reason: String,
    pub(crate) remedy: Option<String>,
    /// What else keeps the rating from being "correctness", with the remedies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) obstacles: Vec<String>,
    /// Replaces `reason` in the [sentence](Self::sentence).
    #[serde(skip)]
    pub(crate) headline: Option<String>,
}

impl Verdict {
    pub(crate) fn plain(rating: Rating, reason: impl Into<String>) -> Self {
        Self { rating, reason: reason.into(), remedy: None, obstacles: Vec::new(), headline: None }
    }

    /// `failed_check` is the check that has ended the examination early, if any.
    pub(crate) fn new(
        capabilities: &Capabilities,
        findings: &[Finding],
        failed_check: Option<&str>,
    ) -> Self {
        let about_safety = |status| {
            findings.iter().filter(move |finding| {
                let consequence = finding.check.consequence();
                finding.status == status
                    && matches!(
                        consequence,
                        Consequence::TwoHolders | Consequence::TokensOutOfOrder
                    )
            })
        };
        let mut failures: Vec<_> = about_safety(Status::Failed).collect();
        failures.sort_by_key(|failure| Reverse(failure.level));
        let because = |rating| move |finding| Self::because(rating, finding);
        let mut limits: Vec<_> =
            failures.into_iter().map(because(Rating::EfficiencyOnly)).collect();
        let by_design = Self::by_design(capabilities);
        // No remedy of a finding is enough for such a backend, so its limit is the most important one.
        let headline = by_design.as_ref().map(Self::explanation);
        limits.extend(by_design);
        let unfinished = failed_check.map(|check| format!("the check `{check}` failed"));
        limits.extend(unfinished.map(|reason| Self::plain(Rating::Unknown, reason)));
        limits.extend(about_safety(Status::NotChecked).map(because(Rating::Unknown)));
        if let Some((main, others)) = limits.split_first() {
            return Self { headline, ..main.clone().with_obstacles(others) };
        }
        let replication =
            about_safety(Status::Passed).find(|each| each.check == Check::Replication);
        match replication {
            Some(replication) => Self::because(Rating::Correctness, replication),
            None if capabilities.failover == Failover::IfSynchronous => {
                Self::plain(Rating::Unknown, "the replication settings were not read")
            }
            None => Self::plain(
                Rating::Correctness,
                "the backend favours mutual exclusion (CP), and no check found a risk to it",
            ),
        }
    }

    /// Returns the verdict on a backend that admits two holders however it is deployed.
    fn by_design(capabilities: &Capabilities) -> Option<Self> {
        let (reason, remedy) = if !capabilities.has(Capability::Cp) {
            let is_optional = capabilities.name == "postgres";
            (
                "the backend favours availability (AP), so a server fault can admit two holders",
                if is_optional { "use `durability=full`" } else { "use a CP backend" },
            )
        } else if capabilities.lease == LeaseKind::Connection {
            (
                "a lock ends with its connection, before its holder is notified",
                "use the strategy `table`",
            )
        } else if capabilities.failover == Failover::Unsafe {
            ("held locks do not survive a failover", "use a backend that is failover-safe")
        } else {
            return None;
        };
        Some(Self {
            remedy: Some(remedy.to_owned()),
            ..Self::plain(Rating::EfficiencyOnly, reason)
        })
    }

    fn because(rating: Rating, finding: &Finding) -> Self {
        Self { remedy: finding.remedy.clone(), ..Self::plain(rating, &finding.cause) }
    }

    /// Adds each distinct one of `others`. Several servers often have the same finding.
    fn with_obstacles(mut self, others: &[Self]) -> Self {
        for other in others.iter().filter(|other| other.reason != self.reason) {
            let obstacle = other.explanation();
            if !self.obstacles.contains(&obstacle) {
                self.obstacles.push(obstacle);
            }
        }
        self
    }

    /// The most important reason. It repeats no remedy of a finding.
    pub(crate) fn sentence(&self) -> &str {
        self.headline.as_ref().unwrap_or(&self.reason)
    }

    /// The reason, followed by the remedy and the other obstacles.
    pub(crate) fn explanation(&self) -> String {
        let mut text = self.reason.clone();
        if let Some(remedy) = &self.remedy {
            text = format!("{text}; {remedy}");
        }
        if !self.obstacles.is_empty() {
            let obstacles = self.obstacles.join(". Also, ");
            text = format!("{text}. That is not enough for \"correctness\": {obstacles}");
        }
        text
    }
}

impl fmt::Display for Rating {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Correctness => "correctness",
            Self::EfficiencyOnly => "efficiency only",
            Self::Unsafe => "UNSAFE",
            Self::Unknown => "unknown",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Consistency;

    fn rating(failover: Failover, findings: &[(Check, Status)]) -> Rating {
        let mut capabilities = Capabilities::new("store", Consistency::Cp(""), LeaseKind::Expires);
        capabilities.failover = failover;
        let findings: Vec<_> =
            findings.iter().map(|(check, status)| Finding::new(*check, *status, "")).collect();
        Verdict::new(&capabilities, &findings, None).rating
    }

    #[test]
    fn a_remedy_that_is_not_enough_comes_with_the_other_obstacles() {
        let disk = Finding::warning(Check::Persistence, "no log", "enable it");
        let explain = |consistency, findings: &[Finding]| {
            let mut capabilities = Capabilities::new("store", consistency, LeaseKind::Expires);
            capabilities.failover = Failover::Safe;
            Verdict::new(&capabilities, findings, None).explanation()
        };
        assert_eq!(
            explain(Consistency::Cp(""), &[disk.clone(), disk.clone()]),
            "no log; enable it"
        );
        let text = explain(Consistency::Ap(""), &[disk]);
        assert!(text.starts_with("no log; enable it. That is not enough"), "{text}");
        assert!(text.ends_with("use a CP backend"), "{text}");
    }

    #[test]
    fn the_sentence_names_the_limit_that_no_remedy_of_a_finding_removes() {
        let disk = [Finding::warning(Check::Persistence, "no log", "enable it")];
        let sentence = |consistency| {
            let mut capabilities = Capabilities::new("store", consistency, LeaseKind::Expires);
            capabilities.failover = Failover::Safe;
            Verdict::new(&capabilities, &disk, None).sentence().to_owned()
        };
        assert_eq!(sentence(Consistency::Cp("")), "no log");
        assert!(sentence(Consistency::Ap("")).starts_with("the backend favours availability"));
    }

    #[test]
    fn only_checked_safety_counts_as_correctness() {
        use Failover::{IfSynchronous, Safe, Unsafe};
        use Status::{Failed, NotChecked, Passed};
        let synchronous = (Check::Replication, Passed);
        for (failover, findings, expected) in [
            (
                Safe,
                &[(Check::Clock, Failed), (Check::JobRecords, NotChecked)][..],
                Rating::Correctness,
            ),
            (IfSynchronous, &[synchronous], Rating::Correctness),
            (IfSynchronous, &[], Rating::Unknown),
            (IfSynchronous, &[synchronous, (Check::Settings, NotChecked)], Rating::Unknown),
            (IfSynchronous, &[synchronous, (Check::NoFsync, Failed)], Rating::EfficiencyOnly),
            (
                Safe,
                &[(Check::Settings, NotChecked), (Check::TokenSequence, Failed)],
                Rating::EfficiencyOnly,
            ),
            (Unsafe, &[synchronous], Rating::EfficiencyOnly),
        ] {
            assert_eq!(rating(failover, findings), expected, "{failover:?}: {findings:?}");
        }
    }
}
