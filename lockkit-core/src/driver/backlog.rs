//! Detects that a store cannot keep up with one client's renewals.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// With fewer renewals in flight, a late one means that the store is slow, not that this client
/// overloads it.
const MIN_BACKLOG: usize = 64;

/// The client's renewals in flight.
#[derive(Debug, Default)]
pub(super) struct RenewalBacklog {
    in_flight: AtomicUsize,
    has_late_renewal: AtomicBool,
}

impl RenewalBacklog {
    pub(super) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    /// Only a renewal that succeeds can be `late`. Failures do not count, so that one unreachable
    /// node of a cluster does not block acquires on the others.
    pub(super) fn finish(&self, late: bool) {
        if self.in_flight.fetch_sub(1, Ordering::Relaxed) <= MIN_BACKLOG {
            self.has_late_renewal.store(false, Ordering::Relaxed);
        } else if late {
            self.has_late_renewal.store(true, Ordering::Relaxed);
        }
    }

    /// Whether new acquires must wait for the backlog to drain.
    pub(super) fn is_overloaded(&self) -> bool {
        self.has_late_renewal.load(Ordering::Relaxed)
    }
}
