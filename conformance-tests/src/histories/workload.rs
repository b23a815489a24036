//! The workloads of the tasks in a worker process.

use std::num::NonZeroU32;

use lockkit_core::{Capabilities, Capability, Mode};

use super::child::ChildConfig;

/// The lock cycle that one task repeats.
#[derive(Debug, Clone)]
pub(super) struct Workload {
    /// Each cycle picks one of these keys at random.
    pub(super) keys: Vec<String>,
    /// The percentage of cycles that use shared mode.
    pub(super) shared_percent: u32,
    /// The mode of the remaining cycles.
    pub(super) mode: Mode,
    pub(super) max_hold_ms: u64,
    /// Whether each cycle starts at the same instant as those of other tasks, to form batches.
    pub(super) in_bursts: bool,
}

/// Returns one workload per task.
///
/// Most keys are shared by only two processes, so that one paused process does not block all the
/// others. Keys with long holds start with `long:`, which faults use to find a live claim.
pub(super) fn workloads(config: &ChildConfig, capabilities: &Capabilities) -> Vec<Workload> {
    let keys = |name: &str, count| (0..count).map(|n| format!("{name}:{n}")).collect::<Vec<_>>();
    let exclusive = |keys, max_hold_ms| Workload {
        keys,
        shared_percent: 0,
        mode: Mode::Exclusive,
        max_hold_ms,
        in_bursts: false,
    };
    let pair = |first: usize| exclusive(keys(&format!("pair{first}"), 6), 3);
    let mut workloads = vec![pair(config.index); 6];
    workloads.extend(vec![pair((config.index + config.processes - 1) % config.processes); 6]);
    workloads.push(exclusive(keys("all", 2), 3));
    let shared_percent = if capabilities.has(Capability::Shared) { 70 } else { 0 };
    workloads.extend(vec![Workload { shared_percent, ..exclusive(keys("read", 2), 5) }; 2]);
    if capabilities.has(Capability::Permits) {
        // Use fewer permits than tasks, to create contention.
        let mode = Mode::Permit { limit: NonZeroU32::MIN.saturating_add(2) };
        workloads.extend(vec![Workload { mode, ..exclusive(keys("some", 1), 5) }; 2]);
    }
    if capabilities.forms_batches {
        // With so few keys, a burst has duplicates, and keys that another process holds.
        let keys = [config.index, (config.index + 1) % config.processes]
            .map(|index| keys(&format!("burst{index}"), 12));
        workloads.extend(vec![Workload { in_bursts: true, ..exclusive(keys.concat(), 1) }; 12]);
    }
    if capabilities.forms_chains {
        // The tasks of a burst wait behind each other, and behind those of one other process.
        let keys = vec![format!("chain{}", config.index / 2)];
        workloads.extend(vec![Workload { in_bursts: true, ..exclusive(keys, 1) }; 6]);
    }
    // Hold for up to three TTLs, to exercise renewal.
    let long = u64::try_from(3 * config.ttl.as_millis()).unwrap_or(u64::MAX);
    workloads.push(exclusive(keys("long", 3), long));
    workloads
}
