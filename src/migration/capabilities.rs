//! Derives the capabilities of a migration from those of its stores.

use lockkit_core::{Capabilities, Consistency, Failover, Fencing, LeaseKind};

/// Takes the weaker of each guarantee, because a migrating client shares only one of the stores with
/// a client of the previous or the next phase.
pub(super) fn common(old: &Capabilities, new: &Capabilities) -> Capabilities {
    let consistency = match (old.consistency, new.consistency) {
        (Consistency::Cp(_), Consistency::Cp(_)) => {
            Consistency::Cp("never two holders while the conditions of both stores are met")
        }
        _ => Consistency::Ap("two holders are possible when either store allows them"),
    };
    let lease = weaker([old.lease, new.lease], &[LeaseKind::Connection, LeaseKind::Session]);
    let mut common = Capabilities::new("migration", consistency, lease);
    common.smallest_ttl = old.smallest_ttl.max(new.smallest_ttl);
    common.failover =
        weaker([old.failover, new.failover], &[Failover::Unsafe, Failover::IfSynchronous]);
    common.fencing = weaker(
        [old.fencing, new.fencing],
        &[Fencing::None, Fencing::UnlessServerCrashes, Fencing::UnlessClockStepsBack],
    );
    common.fair = old.fair && new.fair;
    common.shared = old.shared && new.shared;
    common.permits = old.permits && new.permits;
    // Re-entry in only one of the stores would let a claim wait for its own owner.
    common.stored_reentrancy = old.stored_reentrancy && new.stored_reentrancy;
    common.inspection = old.inspection && new.inspection;
    common.forced_release = old.forced_release && new.forced_release;
    common.linger = old.linger && new.linger;
    common.detach = old.detach && new.detach;
    common.distributed = old.distributed && new.distributed;
    common.push = old.push && new.push;
    common
}

/// `weakest_first` omits the strongest value.
fn weaker<T: Copy + PartialEq>(values: [T; 2], weakest_first: &[T]) -> T {
    weakest_first.iter().copied().find(|value| values.contains(value)).unwrap_or(values[0])
}
