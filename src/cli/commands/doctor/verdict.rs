//! What a lock service can be relied on for, from its capabilities and findings.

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
}

impl Verdict {
    pub(crate) fn new(capabilities: &Capabilities, findings: &[Finding]) -> Self {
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
        // Of several failures, the first among the most prominent ones.
        if let Some(failure) = about_safety(Status::Failed).rev().max_by_key(|each| each.level) {
            return Self::because(Rating::EfficiencyOnly, failure);
        }
        if let Some(limit) = Self::by_design(capabilities) {
            return limit;
        }
        if let Some(unknown) = about_safety(Status::NotChecked).next() {
            return Self::because(Rating::Unknown, unknown);
        }
        let replication =
            about_safety(Status::Passed).find(|each| each.check == Check::Replication);
        match replication {
            Some(replication) => Self::because(Rating::Correctness, replication),
            None if capabilities.failover == Failover::IfSynchronous => {
                Self::plain(Rating::Unknown, "the replication settings were not read", None)
            }
            None => Self::plain(
                Rating::Correctness,
                "the backend favours mutual exclusion (CP), and no check found a risk to it",
                None,
            ),
        }
    }

    /// Returns the verdict on a backend that admits two holders however it is deployed.
    fn by_design(capabilities: &Capabilities) -> Option<Self> {
        let (reason, remedy) = if !capabilities.has(Capability::Cp) {
            (
                "the backend favours availability (AP), so a server fault can admit two holders",
                "use a CP backend",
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
        Some(Self::plain(Rating::EfficiencyOnly, reason, Some(remedy)))
    }

    fn because(rating: Rating, finding: &Finding) -> Self {
        Self::plain(rating, &finding.cause, finding.remedy.as_deref())
    }

    fn plain(rating: Rating, reason: &str, remedy: Option<&str>) -> Self {
        Self { rating, reason: reason.to_owned(), remedy: remedy.map(str::to_owned) }
    }

    /// The reason, followed by the remedy.
    pub(crate) fn explanation(&self) -> String {
        match &self.remedy {
            Some(remedy) => format!("{}; {remedy}", self.reason),
            None => self.reason.clone(),
        }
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
        Verdict::new(&capabilities, &findings).rating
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
