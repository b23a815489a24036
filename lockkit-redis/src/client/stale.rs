//! Detects an idle connection that no longer works although its server is healthy.
//!
//! A NAT gateway or firewall can forget an idle connection and then silently drop its traffic,
//! which looks like a slow server. If a request on an idle connection is overdue, a second
//! connection distinguishes the two: a slow server responds to the earlier request first. Checking
//! before the request instead would add a round trip to every request after a pause.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lockkit_core::BootInstant;
use tokio::time::sleep;

use super::connection::ManagedConnection;
use crate::error::{BackendError, Code};

/// A connection is idle after this time without a confirmation.
const IDLE_AFTER: Duration = Duration::from_millis(900);

/// The minimum time for which a response is still awaited after a successful probe.
const MIN_GRACE: Duration = Duration::from_millis(20);

/// What is known about whether a connection works.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// In nanoseconds of [`BootInstant`], so that a suspend counts as idle time.
    confirmed_at: AtomicU64,
    /// When the last probe finished, and whether it reached the server. Concurrent requests share
    /// one probe.
    last_probe: tokio::sync::Mutex<Option<(BootInstant, bool)>>,
}

impl Liveness {
    /// Records that the server has just responded on the connection.
    pub(super) fn confirm(&self) {
        self.confirmed_at.store(BootInstant::now().as_nanos(), Ordering::Relaxed);
    }

    pub(super) fn confirmed_since(&self, since: BootInstant) -> bool {
        self.confirmed_at() >= since
    }

    pub(super) fn is_idle(&self, now: BootInstant) -> bool {
        now.since(self.confirmed_at()) >= IDLE_AFTER
    }

    fn confirmed_at(&self) -> BootInstant {
        BootInstant::from_nanos(self.confirmed_at.load(Ordering::Relaxed))
    }
}

/// Awaits a `request` that was `sent` on an idle `connection`, and probes the server if it takes
/// longer than `overdue_after`. A failure of the connection has [`Code::StaleConnection`].
pub(super) async fn unless_stale<T>(
    connection: &ManagedConnection,
    sent: BootInstant,
    overdue_after: Duration,
    request: impl Future<Output = Result<T, BackendError>>,
) -> Result<T, BackendError> {
    let result = tokio::select! {
        biased;
        result = request => result,
        () = found_stale(connection, sent, overdue_after) => Err(BackendError::unknown(format!(
            "an idle connection to {} stopped responding, although the server responds on a new \
             connection",
            connection.address()
        ))),
    };
    result.map_err(|error| match error.is_in_doubt() {
        true => error.with_code(Code::StaleConnection),
        false => error,
    })
}

/// Completes if the server responds on a new connection, but not on `connection`.
async fn found_stale(connection: &ManagedConnection, sent: BootInstant, overdue_after: Duration) {
    sleep(overdue_after).await;
    let liveness = &connection.liveness;
    let mut last_probe = liveness.last_probe.lock().await;
    let is_reachable = match *last_probe {
        _ if liveness.confirmed_since(sent) => false,
        Some((finished, is_reachable)) if finished > sent => is_reachable,
        _ => {
            let start = BootInstant::now();
            let is_reachable = Box::pin(connection.responds_on_new_connection()).await;
            // A server that has just resumed may serve its connections in any order.
            sleep(BootInstant::now().since(start).min(overdue_after).max(MIN_GRACE)).await;
            *last_probe = Some((BootInstant::now(), is_reachable));
            is_reachable
        }
    };
    drop(last_probe);
    if !is_reachable || liveness.confirmed_since(sent) {
        pending::<()>().await;
    }
}
