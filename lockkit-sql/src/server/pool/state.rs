//! The decisions of a pool, without I/O or a clock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Rank, RequestQueue};
use lockkit_core::{BootInstant, Priority};

use super::groups::Groups;

/// Firewalls and NAT gateways silently drop connections that stay idle for too long, and a serverless
/// database pauses only without connections.
const MAX_IDLE: Duration = Duration::from_secs(240);

/// The bounds of the delay after a refused connection. A pool without connections uses the lower one.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

const WARM_CONNECTIONS: usize = 2;

const LONG_AGO: BootInstant = BootInstant::from_nanos(0);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// How many connections acquires and polls may use at once.
    pub(crate) shared: usize,
    /// How many more there may be for holders, of which half are only for renewals. So many do not
    /// expire while the client has claims, because they may be impossible to replace.
    pub(crate) reserved: usize,
    /// Whether connections are lent for as long as a lock is held, rather than for one request.
    pub(crate) pins: bool,
}

/// Keeps the reserved connections of a pool open. Each claim has one.
#[derive(Debug, Clone)]
pub(crate) struct Reservation(Arc<()>);

#[derive(Debug)]
pub(super) struct Idle<C> {
    pub(super) conn: C,
    /// When its handshake began.
    pub(super) opened: BootInstant,
    pub(super) since: BootInstant,
}

/// Whether an idle connection can serve a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Ready,
    NeedsCheck,
    Unusable,
}

/// What the pool must do. `C` is a connection, and `W` a waiter.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action<C, W> {
    Lend(W, C, Priority),
    Check(C),
    Close(C),
    Open,
    WakeAt(BootInstant),
}

#[derive(Debug)]
struct Waiter<W> {
    id: u64,
    rank: Rank,
    /// Whether it has taken a slot that was set aside for its key, and only lacks a connection.
    has_slot: bool,
    arrived: BootInstant,
    /// When it has used half of its time. After that, it no longer gets the turn of the oldest waiter.
    halftime: BootInstant,
    value: W,
}

#[derive(Debug)]
pub(super) struct State<C, W> {
    limits: Limits,
    /// The most recently used comes last, and is lent first. That lets surplus ones expire.
    idle: Vec<Idle<C>>,
    /// The connections in use. That includes those whose request has been abandoned but may still run.
    lent: usize,
    lent_to_renewals: usize,
    opening: usize,
    /// The checks in progress that may still respond soon, and the others.
    checks: usize,
    overdue_checks: usize,
    next_id: u64,
    queue: RequestQueue<Waiter<W>>,
    /// The waiters that need a connection that was opened after their arrival.
    wants_new: VecDeque<(u64, Waiter<W>)>,
    last_opening: BootInstant,
    /// When a connection was last refused and the delay after that, until one is accepted.
    refusal: Option<(BootInstant, Duration)>,
    wake_at: BootInstant,
    /// Connections that were opened earlier are not reused.
    valid_since: BootInstant,
    /// Used only if connections are pinned.
    pub(super) groups: Groups,
    /// Has a clone for each claim.
    reservation: Reservation,
    is_warming_up: bool,
    is_closed: bool,
}

impl<C, W> State<C, W> {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            idle: Vec::new(),
            lent: 0,
            lent_to_renewals: 0,
            opening: 0,
            checks: 0,
            overdue_checks: 0,
            next_id: 0,
            queue: RequestQueue::default(),
            wants_new: VecDeque::new(),
            last_opening: LONG_AGO,
            refusal: None,
            wake_at: LONG_AGO,
            valid_since: LONG_AGO,
            groups: Groups::new(limits.shared),
            reservation: Reservation(Arc::default()),
            is_warming_up: false,
            is_closed: false,
        }
    }

    pub(super) fn reserve(&self) -> Reservation {
        self.reservation.clone()
    }

    /// Adds a waiter and returns its ID. Without a `rank`, it is a holder that needs a new connection.
    pub(super) fn wait(
        &mut self,
        now: BootInstant,
        rank: Option<Rank>,
        timeout: Duration,
        value: W,
    ) -> u64 {
        self.next_id += 1;
        let waiter = Waiter {
            id: self.next_id,
            rank: rank.unwrap_or(Rank { priority: Priority::Renewal, key: None }),
            has_slot: false,
            arrived: now,
            halftime: now + timeout / 2,
            value,
        };
        match rank {
            Some(rank) => self.queue.push(self.next_id, rank, waiter),
            None => self.wants_new.push_back((self.next_id, waiter)),
        }
        self.next_id
    }

    pub(super) fn cancel(&mut self, id: u64) {
        if let Some(waiter) = self.queue.remove(id) {
            self.return_slot(&waiter);
        }
        self.wants_new.retain(|(other, _)| *other != id);
    }

    /// Whether the waiter `id` waits for other requests, rather than for a connection to be opened.
    pub(super) fn is_behind_others(&self, id: u64) -> bool {
        self.queue.contains(id) && !self.waiters_with_slots().any(|other| other == id)
    }

    /// Whether a waiter would be served if a connection in use were given up.
    pub(super) fn is_short(&self) -> bool {
        let is_short = |priority| self.free_slots(priority) == 0 || self.total() >= self.max();
        self.queue.peek().is_some_and(|(_, priority, _)| is_short(priority))
            || self.groups.has_waiting()
    }

    /// Makes the pool open a second connection now, unless new ones are being refused. A renewal then
    /// depends neither on a handshake nor on another request.
    pub(super) fn warm_up(&mut self) {
        self.is_warming_up = self.refusal.is_none() && !self.is_closed;
    }

    /// Ends a loan. Without `conn`, the connection has been closed.
    pub(super) fn on_returned(&mut self, rank: Rank, conn: Option<Idle<C>>) {
        self.lent -= 1;
        self.lent_to_renewals -= usize::from(rank.priority == Priority::Renewal);
        self.groups.on_returned(rank.key);
        self.idle.extend(conn);
    }

    pub(super) fn on_opened(&mut self, conn: Idle<C>) {
        self.opening -= 1;
        self.refusal = None;
        self.idle.push(conn);
    }

    /// Handles the failure of the attempt that `started` at that time. Returns the waiters that get its
    /// error: those that were waiting by then, and that no other connection can serve.
    pub(super) fn on_refused(&mut self, now: BootInstant, started: BootInstant) -> Vec<W> {
        self.opening -= 1;
        let delay = self.refusal.map_or(MIN_BACKOFF, |(_, delay)| (delay * 2).min(MAX_BACKOFF));
        self.refusal = Some((now, delay));
        let count = self.wants_new.partition_point(|(_, waiter)| waiter.arrived <= started);
        let mut failed: Vec<_> = self.wants_new.drain(..count).map(|(_, waiter)| waiter).collect();
        if self.opening == 0 && !self.has_connections() {
            failed.extend(self.queue.remove_if(|waiter| waiter.arrived <= started));
        }
        failed.iter().for_each(|waiter| self.return_slot(waiter));
        failed.into_iter().map(|waiter| waiter.value).collect()
    }

    /// Takes the connection for whose check a new request would have to wait, unless others are waiting.
    pub(super) fn begin_check(
        &mut self,
        priority: Priority,
        condition: impl Fn(&Idle<C>) -> Condition,
    ) -> Option<C> {
        let is_next = self.queue.peek().is_none() && self.free_slots(priority) > 0;
        let needs_check = self.idle.iter().all(|idle| condition(idle) == Condition::NeedsCheck);
        if !is_next || !needs_check || self.overdue_checks > 0 {
            return None;
        }
        let idle = self.idle.pop()?;
        self.checks += 1;
        Some(idle.conn)
    }

    pub(super) fn on_check_overdue(&mut self) {
        self.checks -= 1;
        self.overdue_checks += 1;
    }

    /// Ends a check. Without `conn`, it has failed.
    pub(super) fn on_checked(&mut self, was_overdue: bool, conn: Option<Idle<C>>) {
        *if was_overdue { &mut self.overdue_checks } else { &mut self.checks } -= 1;
        self.idle.extend(conn);
    }

    /// Handles a connection that has failed. Those that have been idle since `time` have probably failed
    /// too, so they are closed. While new connections may be refused, the reserved ones are kept.
    pub(super) fn on_failure(&mut self, time: BootInstant) {
        let has_replacement =
            self.last_opening > time && self.opening == 0 && self.refusal.is_none();
        let kept = if has_replacement { 0 } else { self.limits.reserved };
        let stale = self.idle.partition_point(|idle| idle.since <= time);
        self.idle.drain(..stale.min(self.idle.len().saturating_sub(kept)));
    }

    /// Stops reusing the connections that were opened before `time`.
    pub(super) fn invalidate(&mut self, time: BootInstant) {
        self.valid_since = self.valid_since.max(time);
    }

    /// From now on, a connection is kept only while there are waiters.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the next thing to do. Call it after every change, until it returns `None`.
    pub(super) fn next_action(
        &mut self,
        now: BootInstant,
        condition: impl Fn(&Idle<C>, Priority) -> Condition,
    ) -> Option<Action<C, W>> {
        if let Some(index) = self.idle.iter().position(|idle| idle.opened < self.valid_since) {
            return Some(Action::Close(self.idle.remove(index).conn));
        }
        if self.limits.pins
            && let Some(at) = self.serve_groups(now)
        {
            return Some(Action::WakeAt(at));
        }
        if let Some(&(_, Waiter { arrived, .. })) = self.wants_new.front() {
            if let Some(index) = self.idle.iter().position(|idle| idle.opened >= arrived) {
                let (_, waiter) = self.wants_new.pop_front()?;
                return Some(self.lend(now, waiter, index));
            }
            if self.last_opening < arrived
                && let Some(action) = self.open(now, self.max() + 1)
            {
                return Some(action);
            }
        }
        if self.is_warming_up
            && let Some(action) = self.open(now, WARM_CONNECTIONS)
        {
            return Some(action);
        }
        self.is_warming_up = false;
        if self.has_surplus(now) {
            return Some(Action::Close(self.idle.remove(0).conn));
        }
        self.queue.skip_oldest_while(|waiter| waiter.halftime < now);
        let (id, _, waiter) =
            self.queue.peek().filter(|(_, each, _)| self.free_slots(*each) > 0)?;
        let priority = waiter.rank.priority;
        for index in (0..self.idle.len()).rev() {
            match condition(&self.idle[index], priority) {
                Condition::Ready => {
                    let waiter = self.queue.take(id)?;
                    return Some(self.lend(now, waiter, index));
                }
                Condition::Unusable => return Some(Action::Close(self.idle.remove(index).conn)),
                Condition::NeedsCheck => {}
            }
        }
        let wanted = self.waiters_with_slots().count();
        // After one check has become overdue, the other idle connections are probably dead as well.
        let has_overdue_check = self.overdue_checks > 0;
        if wanted > self.checks
            && (!has_overdue_check || self.refusal.is_some())
            && let Some(idle) = self.idle.pop()
        {
            self.checks += 1;
            return Some(Action::Check(idle.conn));
        }
        if wanted <= self.checks + self.opening {
            return None;
        }
        self.open(now, self.max() + usize::from(has_overdue_check))
    }

    /// Gives groups their slots, and passes those on to the waiters for their keys. Returns when to do
    /// so again, even without a change.
    fn serve_groups(&mut self, now: BootInstant) -> Option<BootInstant> {
        self.assign_spare_slots(now);
        let has_single_waiter =
            self.queue.by_urgency().any(|(_, priority)| priority != Priority::Renewal);
        let wake_at = self.groups.schedule(now, has_single_waiter);
        self.assign_spare_slots(now);
        wake_at
    }

    /// A waiter with a slot is queued like a renewal, which goes first and needs no free slot.
    fn assign_spare_slots(&mut self, now: BootInstant) {
        if !self.groups.has_any_spare() {
            return;
        }
        let is_entitled =
            |waiter: &Waiter<W>| !waiter.has_slot && self.groups.has_spare(waiter.rank.key);
        for mut waiter in self.queue.remove_if(is_entitled) {
            let mut rank = waiter.rank;
            if self.groups.has_spare(rank.key) {
                self.groups.lend(now, rank.key);
                waiter.has_slot = true;
                rank.priority = Priority::Renewal;
            }
            self.queue.push(waiter.id, rank, waiter);
        }
    }

    fn return_slot(&mut self, waiter: &Waiter<W>) {
        if waiter.has_slot {
            self.groups.on_returned(waiter.rank.key);
        }
    }

    fn lend(&mut self, now: BootInstant, waiter: Waiter<W>, index: usize) -> Action<C, W> {
        let Rank { priority, key } = waiter.rank;
        if self.limits.pins && !waiter.has_slot {
            self.groups.lend(now, key);
        }
        self.lent += 1;
        self.lent_to_renewals += usize::from(priority == Priority::Renewal);
        Action::Lend(waiter.value, self.idle.remove(index).conn, priority)
    }

    /// Opens a connection if there are fewer than `limit`. After a refusal, it opens one at a time.
    fn open(&mut self, now: BootInstant, limit: usize) -> Option<Action<C, W>> {
        if self.total() >= limit || (self.refusal.is_some() && self.opening > 0) {
            return None;
        }
        if let Some((refused_at, delay)) = self.refusal {
            let due = refused_at + if self.has_connections() { delay } else { MIN_BACKOFF };
            if now < due {
                let is_new = std::mem::replace(&mut self.wake_at, due) != due;
                return is_new.then_some(Action::WakeAt(due));
            }
        }
        self.opening += 1;
        self.last_opening = now;
        Some(Action::Open)
    }

    /// Whether the least recently used connection should be closed.
    fn has_surplus(&self, now: BootInstant) -> bool {
        let Some(oldest) = self.idle.first() else { return false };
        let working = self.idle.len() + self.lent + self.checks;
        let has_claims = Arc::strong_count(&self.reservation.0) > 1;
        let kept = if has_claims { self.limits.reserved } else { 0 };
        let has_expired = working > kept && now.since(oldest.since) >= MAX_IDLE;
        working > self.max() || has_expired || (self.is_closed && self.queue.is_empty())
    }

    /// A holder must be able to release its lock and record its job for as long as it can renew.
    fn free_slots(&self, priority: Priority) -> usize {
        let slots = match priority {
            Priority::Renewal => return usize::MAX,
            _ if self.limits.pins => return self.groups.available(),
            Priority::Release => self.limits.shared + self.limits.reserved / 2,
            Priority::Acquire | Priority::Poll => self.limits.shared,
        };
        slots.saturating_sub(self.lent - self.lent_to_renewals)
    }

    /// The waiters that only lack a connection.
    fn waiters_with_slots(&self) -> impl Iterator<Item = u64> {
        let mut taken = 0;
        let waiters = self.queue.by_urgency().take(self.max()).take_while(move |(_, priority)| {
            taken += usize::from(*priority != Priority::Renewal);
            taken <= self.free_slots(*priority)
        });
        waiters.map(|(id, _)| id)
    }

    /// Whether a connection that is already open may become available.
    fn has_connections(&self) -> bool {
        let will_return = if self.limits.pins { 0 } else { self.lent };
        self.idle.len() + self.checks + self.overdue_checks + will_return > 0
    }

    pub(super) fn total(&self) -> usize {
        self.idle.len() + self.lent + self.opening + self.checks + self.overdue_checks
    }

    fn max(&self) -> usize {
        self.limits.shared + self.limits.reserved
    }
}

#[cfg(test)]
mod tests;
