//! The results of fault injection in the JSON report. `lockkit help compare` describes them.
//!
//! Do not rename or change fields while the report's `format` is 1. New fields may be added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One fault, injected once into one store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Trial {
    /// The name of a built-in fault, or the `NAME` of `--fault`.
    pub(super) fault: String,
    /// Whether `--fault` defined the fault.
    pub(super) custom: bool,
    /// Whether the fault cannot happen to this store. It is then also [`Outcome::NotTested`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) not_applicable: bool,
    #[serde(flatten)]
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub(super) enum Outcome {
    Tested(Box<Observed>),
    /// There is no evidence that the fault happened.
    NotTested {
        reason: String,
    },
}

/// What the holder processes observed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Observed {
    pub(super) ttl_ms: u64,
    pub(super) grants: u64,
    /// The total time in which two holds overlapped, rounded up.
    pub(super) two_holders_ms: u64,
    pub(super) fences_out_of_order: u64,
    /// Whether the overlap or the fencing tokens contradict what the backend declares.
    pub(super) violation: bool,
    /// The writes that a holder made after a later holder's first write.
    pub(super) stale_writes: u64,
    /// How many of those a resource that checks fencing tokens would have rejected.
    pub(super) stale_writes_rejected: u64,
    /// Whether every holder that lost its lock was notified before a rival acquired it. `None` if no
    /// running holder lost its lock.
    pub(super) notified_first: Option<bool>,
    /// The longest time without a new grant.
    pub(super) longest_gap_ms: u64,
    /// How long the holders waited for a grace period, if the fault started one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) grace_period_ms: Option<u64>,
    /// The number of failed acquires, lost locks and failed releases, by operation and reason.
    pub(super) errors: BTreeMap<String, u64>,
    /// The time from the end of the fault until the next grant, apart from an ordinary hold, or
    /// `None` if there was no grant.
    pub(super) recovery_ms: Option<u64>,
    /// Why the fault would count as not tested, had no violation or overlap been observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) caveat: Option<String>,
    pub(super) timeline: Timeline,
}

/// The history of a trial. Times are in milliseconds since its start.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Timeline {
    pub(super) duration_ms: u64,
    pub(super) fault_from_ms: u64,
    pub(super) fault_until_ms: u64,
    /// The number of holder processes.
    pub(super) holders: usize,
    /// The holder that the fault affected, or `None` if it affected all.
    pub(super) target: Option<usize>,
    /// Sorted by start.
    pub(super) holds: Vec<Hold>,
}

/// One grant. The hold ends with its release, its loss, its guard's deadline or its process.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Hold {
    pub(super) holder: usize,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
    pub(super) fence: Option<u64>,
    /// When the holder was notified of a loss.
    pub(super) notified_ms: Option<u64>,
    /// The time of the holder's last stale write.
    pub(super) stale_write_ms: Option<u64>,
}

/// What a tested fault has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Observed,
    /// No holder noticed the command, so it may have missed this store.
    Invisible,
    /// The outage outlasted the TTL, so a lock that the store had lost would have expired anyway.
    Inconclusive,
}

impl Trial {
    /// Returns `None` if the fault was not tested. A built-in fault is verified to have happened.
    pub(super) fn effect(&self) -> Option<Effect> {
        let observed = self.observed()?;
        let has_anomaly = observed.two_holders_ms > 0 || observed.fences_out_of_order > 0;
        // A healthy hold lasts up to half of the TTL.
        let has_gap = observed.longest_gap_ms > observed.ttl_ms / 4 * 3;
        // The store is up during a grace period, which is part of what is tested.
        let outage_ms =
            observed.longest_gap_ms.saturating_sub(observed.grace_period_ms.unwrap_or(0));
        Some(if !self.custom || has_anomaly {
            Effect::Observed
        } else if outage_ms > observed.ttl_ms {
            Effect::Inconclusive
        } else if has_gap || observed.grace_period_ms.is_some() || !observed.errors.is_empty() {
            Effect::Observed
        } else {
            Effect::Invisible
        })
    }

    /// Returns the observations, unless the fault was not tested.
    pub(super) fn observed(&self) -> Option<&Observed> {
        match &self.outcome {
            Outcome::Tested(observed) => Some(observed),
            Outcome::NotTested { .. } => None,
        }
    }
}
