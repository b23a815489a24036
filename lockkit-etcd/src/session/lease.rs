//! The client-side state of an etcd lease. The I/O is in [`super::keep_alive`].

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Deadline, Error, Lease, Result, SharedLease};
use tokio::sync::Notify;

use super::quorum::{Acknowledgement, LastQuorum};
use crate::error::{BackendError, Code};

/// An etcd lease that many claims share. It is extended only for renewals, new claims and waiters,
/// so it expires if its claims are no longer renewed.
#[derive(Debug)]
pub(crate) struct ServerLease {
    id: i64,
    ttl: Duration,
    /// Reports the loss of the lease to all its holders.
    shared: SharedLease,
    quorum: Arc<LastQuorum>,
    state: Mutex<State>,
    /// Wakes the keep-alive task.
    pub(crate) changed: Notify,
    /// Notified when the lease is extended or ends.
    progress: Notify,
}

#[derive(Debug)]
struct State {
    /// The send time of the last acknowledged grant or keep-alive.
    sent: BootInstant,
    /// The Raft term of that response.
    term: u64,
    /// How long before `sent` the server may have restarted the TTL. Zero except behind a
    /// [proxy](super::proxy).
    shortfall: Duration,
    /// The lease provably lasts one TTL from this time, which is never after `sent`.
    confirmed: BootInstant,
    /// A caller needs a keep-alive that is sent at or after this time.
    requested: BootInstant,
    /// When a caller first needed a keep-alive, if none has been acknowledged since.
    awaited_since: Option<BootInstant>,
    /// Until this time, the lease is extended periodically for waiters.
    waiters_until: BootInstant,
    /// How many claims may have a key on the lease.
    claims: usize,
    status: Status,
    /// When keep-alives stop. Set once the lease is retired.
    extendable_until: Option<BootInstant>,
    /// Whether a claim was dropped without deleting its key, which must then last until expiry.
    abandoned: bool,
    /// The error of the last keep-alive, if it failed.
    last_error: Option<BackendError>,
}

impl State {
    /// The earliest time at which the server may have last restarted the TTL.
    fn restarted(&self) -> BootInstant {
        self.sent - self.shortfall
    }

    fn is_extendable_at(&self, now: BootInstant) -> bool {
        self.status != Status::Ended && self.extendable_until.is_none_or(|until| now < until)
    }
}

/// The life cycle of a lease, which only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    /// Accepts new claims.
    Open,
    /// Accepts no new claims, and is revoked after the last one is released.
    Closed,
    /// Like `Closed`, but existing claims also move to another lease, because this one may carry an
    /// orphaned key, now or later.
    Retired,
    /// Expired or revoked.
    Ended,
}

/// The next step of the keep-alive task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    ExtendAt(BootInstant),
    CheckAt(BootInstant),
    Revoke,
    Stop,
}

/// Retiring a lease costs one write per claim, and those writes must finish within a TTL.
const MAX_CLAIMS: usize = 1000;

/// A keep-alive counts as stalled after the TTL divided by this value, which is before a lease that
/// is in use reaches the age of a renewal.
const STALLED_DIVISOR: u32 = 8;

/// How many round trips a keep-alive takes on a new stream.
const KEEP_ALIVE_ROUND_TRIPS: u32 = 2;

/// Renewals within this interval share one keep-alive.
const MIN_KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(5);

impl ServerLease {
    pub(crate) fn new(
        id: i64,
        ttl: Duration,
        sent: BootInstant,
        quorum: Arc<LastQuorum>,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            ttl,
            shared: SharedLease::new(),
            quorum,
            state: Mutex::new(State {
                sent,
                term: 0,
                shortfall: Duration::ZERO,
                // Granting a lease is a quorum write.
                confirmed: sent,
                requested: sent,
                awaited_since: None,
                waiters_until: sent,
                claims: 0,
                status: Status::Open,
                extendable_until: None,
                abandoned: false,
                last_error: None,
            }),
            changed: Notify::new(),
            progress: Notify::new(),
        })
    }

    pub(crate) fn id(&self) -> i64 {
        self.id
    }

    /// The TTL that the server granted, which may exceed the requested one.
    pub(crate) fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Locks the state, and confirms or discards the last keep-alive; see [`super::quorum`].
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if let Some(quorum) = self.quorum.get() {
            let keep_alive = Acknowledgement { sent: state.sent, term: state.term };
            if keep_alive.is_superseded_by(quorum) {
                if state.sent != state.confirmed {
                    // The keep-alive task has to send a new keep-alive.
                    self.changed.notify_one();
                }
                state.sent = state.confirmed;
                state.shortfall = Duration::ZERO;
            } else {
                state.confirmed = state.confirmed.max(state.restarted().min(quorum.sent));
            }
        }
        state
    }

    /// The age at which the lease is extended for a new claim.
    fn refresh_interval(&self) -> Duration {
        self.ttl / 6
    }

    /// Adds a claim, unless the lease no longer accepts any.
    pub(crate) fn join(self: &Arc<Self>, now: BootInstant) -> Option<LeaseRef> {
        let mut state = self.state();
        if state.status != Status::Open {
            return None;
        }
        // After the deadline, the lease might expire before the claim's key is created.
        if now >= self.join_deadline(&state) || state.claims >= MAX_CLAIMS {
            state.status = Status::Closed;
            drop(state);
            self.changed.notify_one();
            return None;
        }
        state.claims += 1;
        drop(state);
        Some(LeaseRef(Arc::clone(self)))
    }

    /// Stops accepting claims if a keep-alive is long overdue, although other requests take `latency`.
    ///
    /// A new claim then needs a new lease, which followers can grant while the leader is stalled. On
    /// this one, it would soon have to be renewed at its grant, and its release would wait for that
    /// stalled renewal.
    pub(crate) fn close_if_stalled(&self, now: BootInstant, latency: Duration) {
        let limit = (self.ttl / STALLED_DIVISOR).max(latency * KEEP_ALIVE_ROUND_TRIPS);
        let awaited_since = self.state().awaited_since;
        if awaited_since.is_some_and(|at| now.since(at) >= limit) {
            self.close();
        }
    }

    /// When the lease stops accepting claims, unless it is extended first.
    fn join_deadline(&self, state: &State) -> BootInstant {
        state.sent + self.ttl * 2 / 3
    }

    /// Stops accepting claims.
    pub(crate) fn close(&self) {
        self.advance_to(Status::Closed);
    }

    /// Stops accepting claims, and makes the existing ones move to another lease.
    pub(crate) fn retire(&self) {
        self.advance_to(Status::Retired);
    }

    /// Retires the lease and lets it expire, together with the key of a dropped claim.
    pub(crate) fn abandon(&self) {
        let mut state = self.state();
        state.abandoned = true;
        state.extendable_until = Some(BootInstant::now());
        drop(state);
        self.advance_to(Status::Retired);
    }

    /// Allows a retired or abandoned lease to be extended for one more TTL. While etcd is out of
    /// space, claims cannot move to a new lease, and an orphaned key blocks no claim that etcd would
    /// accept.
    pub(crate) fn restart_grace_period(&self) {
        let mut state = self.state();
        if state.status == Status::Retired {
            state.extendable_until = Some(BootInstant::now() + self.ttl);
        }
    }

    fn advance_to(&self, status: Status) {
        let mut state = self.state();
        state.status = state.status.max(status);
        if state.status >= Status::Retired {
            state.extendable_until.get_or_insert_with(|| BootInstant::now() + self.ttl);
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Records that etcd no longer has the lease, and reports the loss to all its holders.
    pub(crate) fn mark_lost(&self) {
        self.advance_to(Status::Ended);
        self.shared.end("the etcd lease expired or was revoked");
        self.progress.notify_waiters();
    }

    /// Records that this client revoked the unused lease. No loss is reported, because
    /// `lockkit-core` may still associate the lease with claims that have just moved to a new
    /// lease.
    pub(crate) fn mark_revoked(&self) {
        self.advance_to(Status::Ended);
        self.progress.notify_waiters();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.state().status == Status::Ended
    }

    /// Whether the lease may be extended. Keep-alives also preserve orphaned keys, so they stop
    /// when the lease is abandoned, or one TTL after it was retired.
    pub(crate) fn is_extendable(&self) -> bool {
        self.state().is_extendable_at(BootInstant::now())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().claims == 0
    }

    /// Whether claims should move to another lease. Also true after the lease has ended.
    pub(crate) fn is_retired(&self) -> bool {
        self.state().status >= Status::Retired
    }

    /// Whether the client has already heard from a later leader than the one that sent `response`.
    pub(crate) fn is_from_deposed_leader(&self, response: Acknowledgement) -> bool {
        self.quorum.get().is_some_and(|quorum| response.is_superseded_by(quorum))
    }

    /// Records a keep-alive. Returns `false` if it is known to come from a deposed leader.
    pub(crate) fn record_keep_alive(&self, keep_alive: Acknowledgement) -> bool {
        self.record_extension(keep_alive, Duration::ZERO)
    }

    /// Like [`record_keep_alive`](Self::record_keep_alive), for a response which proves that the
    /// lease lasts for its TTL minus `shortfall`.
    pub(crate) fn record_extension(
        &self,
        keep_alive: Acknowledgement,
        shortfall: Duration,
    ) -> bool {
        if self.is_from_deposed_leader(keep_alive) {
            return false;
        }
        let mut state = self.state();
        if keep_alive.sent >= state.sent {
            state.sent = keep_alive.sent;
            state.term = keep_alive.term;
            state.shortfall = shortfall;
        }
        state.last_error = None;
        state.awaited_since = None;
        drop(state);
        self.progress.notify_waiters();
        true
    }

    pub(crate) fn record_error(&self, last_error: BackendError) {
        self.state().last_error = Some(last_error);
        self.progress.notify_waiters();
    }

    /// The validity period that holders can rely on.
    pub(crate) fn validity(&self) -> Lease {
        let sent = self.state().confirmed;
        Lease::new(sent, self.ttl).on(self.shared.clone())
    }

    /// Keeps the lease alive for a waiter that will poll again before `until`.
    pub(crate) fn keep_alive_until(&self, until: BootInstant) {
        let mut state = self.state();
        let later = until > state.waiters_until;
        state.waiters_until = state.waiters_until.max(until);
        drop(state);
        if later {
            self.changed.notify_one();
        }
    }

    fn request_keep_alive(&self, since: BootInstant) {
        let mut state = self.state();
        state.requested = state.requested.max(since);
        if state.sent < since {
            state.awaited_since.get_or_insert_with(BootInstant::now);
        }
        drop(state);
        self.changed.notify_one();
    }

    pub(crate) fn is_fresh(&self, now: BootInstant) -> bool {
        now < self.state().sent + self.refresh_interval()
    }

    /// Requests a keep-alive if a new claim would otherwise start with a noticeably shorter TTL.
    pub(crate) fn request_refresh(&self) {
        let now = BootInstant::now();
        if !self.is_fresh(now) {
            self.request_keep_alive(now);
        }
    }

    /// Waits for a keep-alive unless the lease was extended within `refresh_interval`. Errors are
    /// ignored, because they only leave the new claim with less of its TTL.
    ///
    /// The time that the keep-alive has already taken counts towards `deadline`. Otherwise a stalled
    /// one would delay every grant of a hot key again.
    pub(crate) async fn wait_until_fresh(&self, deadline: Deadline) {
        let now = BootInstant::now();
        if self.is_fresh(now) {
            return;
        }
        let taken = self.state().awaited_since.map_or(Duration::ZERO, |at| now.since(at));
        let limit = deadline.remaining().saturating_sub(taken);
        // Any recent keep-alive suffices, including one that is already in flight.
        let _ = self.extend(now - self.refresh_interval(), deadline.at_most(limit)).await;
    }

    /// Requests a keep-alive sent at or after `since`, and waits for its acknowledgement. Fails at
    /// the deadline, if the lease has ended, or if keep-alives still fail after `op_timeout`.
    pub(crate) async fn extend(&self, since: BootInstant, deadline: Deadline) -> Result<()> {
        if self.state().sent >= since {
            return Ok(());
        }
        self.request_keep_alive(since);
        let extended = async |or_failed: bool| {
            loop {
                let mut progress = std::pin::pin!(self.progress.notified());
                progress.as_mut().enable();
                {
                    let state = self.state();
                    let has_failed = or_failed && state.last_error.is_some();
                    if state.sent >= since || state.status == Status::Ended || has_failed {
                        return;
                    }
                }
                progress.await;
            }
        };
        if deadline.one_request().limit(extended(false)).await.is_err() {
            let _ = deadline.limit(extended(true)).await;
        }
        let state = self.state();
        if state.sent >= since {
            return Ok(());
        }
        Err(match (&state.last_error, state.status) {
            (_, Status::Ended) => Error::unavailable("the etcd lease expired or was revoked"),
            (Some(error), _) => {
                let error = error.clone().context("failed to extend the etcd lease");
                // The next keep-alive logs in again, so a stale auth token is not permanent.
                match error.code {
                    Some(Code::StaleAuthToken) => Error::unavailable(error.to_string()),
                    _ => error.into(),
                }
            }
            (None, _) => {
                let timeout = deadline.timeout();
                Error::unavailable(format!("etcd did not extend the lease within {timeout:.1?}"))
            }
        })
    }

    /// Extends the lease until it lasts one TTL from `since`. Unlike [`extend`](Self::extend), this
    /// allows for a shortfall, and may therefore need several keep-alives.
    pub(crate) async fn outlast(&self, since: BootInstant, deadline: Deadline) -> Result<()> {
        let mut newer_than = since;
        while self.state().restarted() < since {
            self.extend(newer_than, deadline).await?;
            newer_than = BootInstant::now();
        }
        Ok(())
    }

    pub(crate) fn next_action(&self) -> Action {
        let now = BootInstant::now();
        let mut state = self.state();
        let end = state.sent + self.ttl;
        match state.status {
            Status::Ended => Action::Stop,
            Status::Closed | Status::Retired if state.claims == 0 => {
                if state.abandoned && now < end { Action::CheckAt(end) } else { Action::Revoke }
            }
            _ if state.requested > state.sent => {
                Action::ExtendAt(state.sent + MIN_KEEP_ALIVE_INTERVAL)
            }
            Status::Open if state.claims == 0 => {
                let join_deadline = self.join_deadline(&state);
                if now < join_deadline {
                    return Action::CheckAt(join_deadline);
                }
                // Close the idle lease so that no claim joins it during revocation.
                state.status = Status::Closed;
                Action::Revoke
            }
            _ if now < state.waiters_until && state.is_extendable_at(now) => {
                Action::ExtendAt(state.sent + self.ttl / 3)
            }
            // Poll, because dropping a reference to an open lease does not wake the task.
            _ => Action::CheckAt(now + self.ttl),
        }
    }

    /// When the lease expires if it is not extended.
    pub(crate) fn expires_at(&self) -> BootInstant {
        self.state().sent + self.ttl
    }
}

/// Keeps a lease from being revoked while a claim may have a key on it.
#[derive(Debug)]
pub(crate) struct LeaseRef(Arc<ServerLease>);

impl LeaseRef {
    pub(crate) fn lease(&self) -> &Arc<ServerLease> {
        &self.0
    }
}

impl Drop for LeaseRef {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.claims = state.claims.saturating_sub(1);
        // Avoid a wake-up per release: the keep-alive task checks open leases on a timer.
        let done = state.claims == 0 && state.status != Status::Open;
        drop(state);
        if done {
            self.0.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;

    fn within(timeout: Duration) -> Deadline {
        Deadline::new(timeout, timeout)
    }

    const TTL: Duration = Duration::from_secs(6);
    const SECOND: Duration = Duration::from_secs(1);

    fn lease() -> (Arc<ServerLease>, BootInstant) {
        let now = BootInstant::now();
        (ServerLease::new(1, TTL, now, Arc::default()), now)
    }

    fn in_term(term: u64, sent: BootInstant) -> Acknowledgement {
        Acknowledgement { sent, term }
    }

    fn lease_with_age(age: Duration) -> Arc<ServerLease> {
        ServerLease::new(1, TTL, BootInstant::now() - age, Arc::default())
    }

    fn sleeps_for_a_ttl(lease: &ServerLease) -> bool {
        let Action::CheckAt(at) = lease.next_action() else { return false };
        at >= BootInstant::now() + TTL - SECOND
    }

    #[test]
    fn claims_join_only_an_open_lease_with_enough_time_left() {
        let (lease, now) = lease();
        assert!(lease.join(now + SECOND * 3).is_some());
        assert!(lease.join(now + SECOND * 4).is_none(), "two thirds of the TTL have passed");
        lease.record_keep_alive(in_term(1, now + SECOND * 4));
        assert!(lease.join(now + SECOND * 4).is_none(), "a closed lease must stay closed");
    }

    #[test]
    fn an_overdue_keep_alive_closes_the_lease_unless_the_store_is_slow() {
        let (lease, now) = lease();
        lease.request_keep_alive(now + SECOND);
        let later = BootInstant::now() + TTL / 5;
        lease.close_if_stalled(later, TTL / 8);
        assert!(lease.join(now).is_some(), "a slow store counted as stalled");
        lease.close_if_stalled(later, Duration::ZERO);
        assert!(lease.join(now).is_none());
    }

    #[test]
    fn retired_lease_is_revoked_after_its_last_claim() {
        let (lease, now) = lease();
        let one = lease.join(now).unwrap();
        let two = lease.join(now).unwrap();
        lease.retire();
        drop(one);
        assert!(sleeps_for_a_ttl(&lease));
        drop(two);
        assert_eq!(lease.next_action(), Action::Revoke);
        lease.mark_lost();
        assert_eq!(lease.next_action(), Action::Stop);
    }

    #[test]
    fn abandoned_lease_is_not_revoked_before_expiry() {
        let (lease, now) = lease();
        drop(lease.join(now));
        lease.abandon();
        assert!(!lease.is_extendable());
        assert_eq!(lease.next_action(), Action::CheckAt(now + TTL));
        let lease = lease_with_age(TTL);
        lease.abandon();
        assert_eq!(lease.next_action(), Action::Revoke);
    }

    #[test]
    fn idle_lease_is_revoked() {
        let (lease, now) = lease();
        assert_eq!(lease.next_action(), Action::CheckAt(now + SECOND * 4));
        assert_eq!(lease_with_age(SECOND * 4).next_action(), Action::Revoke);
        let aged = lease_with_age(SECOND * 4);
        aged.request_keep_alive(BootInstant::now());
        assert!(matches!(aged.next_action(), Action::ExtendAt(_)), "a keep-alive was requested");
    }

    #[test]
    fn held_lease_is_extended_only_on_request() {
        let (lease, now) = lease();
        let _one = lease.join(now).unwrap();
        assert!(sleeps_for_a_ttl(&lease));
        lease.request_keep_alive(now + SECOND);
        assert_eq!(lease.next_action(), Action::ExtendAt(now + MIN_KEEP_ALIVE_INTERVAL));
        lease.record_keep_alive(in_term(1, now + SECOND));
        assert!(sleeps_for_a_ttl(&lease));
    }

    #[test]
    fn lease_is_extended_periodically_for_waiters() {
        let (lease, now) = lease();
        let _one = lease.join(now).unwrap();
        lease.keep_alive_until(now + TTL * 10);
        assert_eq!(lease.next_action(), Action::ExtendAt(now + TTL / 3));
    }

    /// Otherwise every uncontended release would wake the task, for one TTL after the last wait.
    #[tokio::test]
    async fn leaving_an_open_lease_does_not_wake_the_task() {
        let (lease, now) = lease();
        let woken =
            || async { time::timeout(Duration::ZERO, lease.changed.notified()).await.is_ok() };
        let one = lease.join(now).unwrap();
        let two = lease.join(now).unwrap();
        lease.keep_alive_until(now + TTL);
        assert!(woken().await);
        drop(one);
        drop(two);
        assert!(!woken().await);
        assert_eq!(lease.next_action(), Action::CheckAt(now + SECOND * 4), "the lease is idle");
        let last = lease.join(now).unwrap();
        lease.close();
        assert!(woken().await);
        drop(last);
        assert!(woken().await, "the task must wake to revoke the lease");
    }

    #[test]
    fn older_keep_alive_does_not_shorten_the_lease() {
        let (lease, now) = lease();
        lease.record_keep_alive(in_term(1, now - SECOND));
        assert_eq!(lease.validity().sent, now);
    }

    #[test]
    fn a_keep_alive_counts_only_as_far_as_a_quorum_confirms_it() {
        let (lease, now) = lease();
        let at = |seconds| now + SECOND * seconds;
        lease.record_keep_alive(in_term(2, at(2)));
        assert_eq!(lease.validity().sent, now);
        lease.quorum.record(in_term(2, at(1)));
        assert_eq!(lease.validity().sent, at(1));
        lease.quorum.record(in_term(3, at(3)));
        assert!(!lease.record_keep_alive(in_term(2, at(3))));
        assert_eq!(lease.validity().sent, at(1), "the leader was deposed");
        lease.quorum.record(in_term(1, at(4)));
        assert!(lease.record_keep_alive(in_term(1, at(4))), "a snapshot was restored");
        assert_eq!(lease.validity().sent, at(4));
    }

    #[tokio::test]
    async fn a_shortfall_is_deducted_from_the_validity() {
        let lease = lease_with_age(SECOND * 3);
        let now = BootInstant::now();
        lease.quorum.record(in_term(1, now));
        lease.record_extension(in_term(1, now), SECOND);
        assert_eq!(lease.validity().sent, now - SECOND);
        assert!(
            lease.extend(now, within(Duration::ZERO)).await.is_ok(),
            "the keep-alive is recent"
        );
        assert!(lease.outlast(now - SECOND, within(Duration::ZERO)).await.is_ok());
        assert!(lease.outlast(now, within(Duration::ZERO)).await.is_err());
    }

    #[test]
    fn revoking_an_unused_lease_reports_no_loss() {
        let (lease, _) = lease();
        lease.mark_revoked();
        assert!(lease.has_ended() && !lease.shared.has_ended());
        lease.mark_lost();
        assert!(lease.shared.has_ended());
    }

    #[test]
    fn closing_does_not_undo_retirement() {
        let (lease, _) = lease();
        lease.retire();
        lease.close();
        assert!(lease.is_retired());
    }

    #[tokio::test]
    async fn extend_reports_success_timeout_and_loss() {
        let (lease, now) = lease();
        assert!(lease.extend(now, within(Duration::ZERO)).await.is_ok());
        let since = now + SECOND;
        lease.record_error(BackendError::unknown("disconnected"));
        let error = lease.extend(since, within(Duration::from_millis(1))).await.unwrap_err();
        assert!(error.to_string().contains("disconnected"), "{error}");
        let (result, ()) = tokio::join!(lease.extend(since, within(TTL)), async {
            lease.changed.notified().await;
            lease.record_keep_alive(in_term(1, since));
        });
        result.unwrap();
        let (result, ()) = tokio::join!(lease.extend(since + TTL, within(TTL)), async {
            lease.mark_lost();
        });
        assert!(result.unwrap_err().to_string().contains("expired or was revoked"));
    }
}
