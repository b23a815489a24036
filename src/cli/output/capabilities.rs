//! A backend's capabilities, as `doctor` and `compare` report them.

use crate::{Capabilities, Consistency, Failover, Fencing, LeaseKind};
use serde::{Deserialize, Serialize};

/// The JSON form of [`Capabilities`]. Field names and enumerated values are stable.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CapabilityReport {
    pub(crate) backend: String,
    pub(crate) consistency: String,
    /// A sentence that describes when two holders are possible.
    pub(crate) two_holders: String,
    pub(crate) lease: String,
    pub(crate) smallest_ttl_ms: u128,
    pub(crate) fence: String,
    pub(crate) fair: bool,
    pub(crate) shared: bool,
    pub(crate) permits: bool,
    pub(crate) stored_reentrancy: bool,
    pub(crate) inspection: bool,
    pub(crate) forced_release: bool,
    pub(crate) push: bool,
    /// Missing in reports from version 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failover: Option<String>,
    /// Missing in reports from version 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) detach: Option<bool>,
    /// Missing in reports from version 0.1.4 and earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) distributed: Option<bool>,
}

// The values of `fence` that state no condition.
const STRICT_TOKENS: &str = "strict";
const NO_TOKENS: &str = "none";

/// A capability as a table column.
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) value: fn(&CapabilityReport) -> String,
}

/// The capabilities that determine which clients a lock excludes, and what happens after a failure.
pub(crate) const GUARANTEES: [Field; 6] = [
    Field {
        name: "distributed",
        description: "clients on different machines can share the store",
        value: |report| report.distributed.map_or_else(|| "?".to_owned(), yes_no),
    },
    Field {
        name: "consistency",
        description: "CP favours mutual exclusion and AP favours availability; see also the failover column",
        value: |report| report.consistency.clone(),
    },
    Field {
        name: "failover",
        description: "whether held locks survive when a replica takes over",
        value: |report| report.failover.as_deref().unwrap_or("?").to_owned(),
    },
    Field {
        name: "fencing tokens",
        description: "strict tokens increase as long as the store keeps its committed data",
        value: |report| match report.fence.as_str() {
            plain @ (STRICT_TOKENS | NO_TOKENS) => plain.to_owned(),
            condition => format!("increase {condition}"),
        },
    },
    Field {
        name: "lease",
        description: "what must expire or close before a crashed holder's lock is freed",
        value: |report| report.lease.clone(),
    },
    Field {
        name: "minimum TTL",
        description: "the shortest lease that the backend accepts",
        value: |report| format!("{} ms", report.smallest_ttl_ms),
    },
];

/// The optional features, under the names of their requirements.
pub(crate) const FEATURES: [Field; 8] = [
    Field {
        name: "fair",
        description: "waiters acquire in arrival order",
        value: |report| yes_no(report.fair),
    },
    Field {
        name: "shared",
        description: "read/write locks",
        value: |report| yes_no(report.shared),
    },
    Field { name: "permits", description: "semaphores", value: |report| yes_no(report.permits) },
    Field {
        name: "stored-reentrancy",
        description: "an owner can acquire its lock again from another process",
        value: |report| yes_no(report.stored_reentrancy),
    },
    Field {
        name: "inspection",
        description: "any client can query the holder of a key",
        value: |report| yes_no(report.inspection),
    },
    Field {
        name: "forced-release",
        description: "any client can remove a holder",
        value: |report| yes_no(report.forced_release),
    },
    Field {
        name: "push",
        description: "release notifications, so that waiters do not depend on polling",
        value: |report| yes_no(report.push),
    },
    Field {
        name: "detach",
        description: "a holder can hand its lock to another process",
        value: |report| report.detach.map_or_else(|| "?".to_owned(), yes_no),
    },
];

fn yes_no(supported: bool) -> String {
    if supported { "yes" } else { "no" }.to_owned()
}

impl CapabilityReport {
    /// The display name and value of each capability.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'static str, String)> {
        GUARANTEES.iter().chain(&FEATURES).map(|field| (field.name, (field.value)(self)))
    }

    pub(crate) fn has_fencing_tokens(&self) -> bool {
        self.fence != NO_TOKENS
    }
}

impl From<&Capabilities> for CapabilityReport {
    fn from(capabilities: &Capabilities) -> Self {
        let (consistency, two_holders) = match capabilities.consistency {
            Consistency::Ap(sentence) => ("AP", sentence),
            Consistency::Cp(sentence) => ("CP", sentence),
            _ => ("?", ""),
        };
        let lease = match capabilities.lease {
            LeaseKind::Expires => "TTL",
            LeaseKind::Session => "session",
            LeaseKind::Connection => "connection",
            _ => "?",
        };
        let fence = match capabilities.fencing {
            Fencing::Strict => STRICT_TOKENS,
            Fencing::UnlessServerCrashes => "unless the server crashes",
            Fencing::UnlessClockStepsBack => "unless a clock steps back",
            _ => NO_TOKENS,
        };
        let failover = match capabilities.failover {
            Failover::Safe => "safe",
            Failover::IfSynchronous => "safe if synchronous",
            _ => "unsafe",
        };
        Self {
            backend: capabilities.name.to_owned(),
            consistency: consistency.to_owned(),
            two_holders: two_holders.to_owned(),
            lease: lease.to_owned(),
            smallest_ttl_ms: capabilities.smallest_ttl.as_millis(),
            fence: fence.to_owned(),
            fair: capabilities.fair,
            shared: capabilities.shared,
            permits: capabilities.permits,
            stored_reentrancy: capabilities.stored_reentrancy,
            inspection: capabilities.inspection,
            forced_release: capabilities.forced_release,
            push: capabilities.push,
            failover: Some(failover.to_owned()),
            detach: Some(capabilities.detach),
            distributed: Some(capabilities.distributed),
        }
    }
}
