//! Sets slots aside for a *group*: the keys of one call of `all`. It has no I/O or clock.
//!
//! - A group gets the slots for all its keys at once, so no two groups wait for each other's.
//! - A slot is set aside for a key, not for a claim. The claim may be behind another in the client's
//!   queue, which then needs the slot first. The exclusive claims of a key share one.
//! - Of the groups that wait for the same first key, only one has slots, so a stuck key cannot fill
//!   the pool.
//! - A waiting group *holds back* free slots from later requests, but only if the loans that began after
//!   its arrival would make up the rest. Older ones may never end, as a leader's does not.
//! - Groups and single requests take turns.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use lockkit_core::BootInstant;
use tokio::sync::oneshot;

/// How long a group first holds slots back, before it counts all current loans as older ones. The time
/// then doubles, until it exceeds that for which keys are held.
const FIRST_PATIENCE: Duration = Duration::from_secs(1);

const LONG_AGO: BootInstant = BootInstant::from_nanos(0);

/// One key of a group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Need {
    /// The hash of the key.
    pub(super) key: u64,
    pub(super) is_exclusive: bool,
    /// Whether this is the first key of a group that would wait for it.
    pub(super) is_leading: bool,
}

#[derive(Debug)]
struct WaitingGroup {
    needs: Vec<Need>,
    arrived: BootInstant,
    /// When it has used half of its time. After that it yields to groups that have not, or else under
    /// overload each would get its slots too late to use them.
    halftime: BootInstant,
    patience: Duration,
    granted: oneshot::Sender<()>,
}

/// The slots that are set aside for one key.
#[derive(Debug, Default)]
struct KeySlots {
    /// With the ID of each group.
    needs: Vec<(u64, Need)>,
    /// How many are not lent.
    spare: usize,
}

impl KeySlots {
    fn count_with(&self, further: Option<Need>) -> usize {
        let needs = self.needs.iter().map(|(_, need)| *need).chain(further);
        let any = usize::from(further.is_some() || !self.needs.is_empty());
        needs.filter(|need| !need.is_exclusive).count().max(any)
    }

    fn count(&self) -> usize {
        self.count_with(None)
    }
}

#[derive(Debug, Clone, Copy)]
struct HoldBack {
    group: u64,
    until: BootInstant,
}

enum Next {
    Grant(u64),
    HoldBack(u64),
}

/// The use of each slot of a pool whose connections are pinned.
#[derive(Debug)]
pub(super) struct Groups {
    size: usize,
    /// The key and the start of each loan, the oldest first.
    loans: Vec<(Option<u64>, BootInstant)>,
    keys: HashMap<u64, KeySlots>,
    /// The sum of [`KeySlots::spare`].
    spare: usize,
    next_id: u64,
    waiting: BTreeMap<u64, WaitingGroup>,
    hold_back: Option<HoldBack>,
    /// Loans that began by then are older than every group.
    old_until: BootInstant,
    is_single_due: bool,
    wake_at: BootInstant,
}

impl Groups {
    pub(super) fn new(size: usize) -> Self {
        Self {
            size,
            loans: Vec::new(),
            keys: HashMap::new(),
            spare: 0,
            next_id: 0,
            waiting: BTreeMap::new(),
            hold_back: None,
            old_until: LONG_AGO,
            is_single_due: false,
            wake_at: LONG_AGO,
        }
    }

    /// Adds a waiting group. Returns its ID, and what reports that it has its slots.
    pub(super) fn add(
        &mut self,
        now: BootInstant,
        deadline: BootInstant,
        needs: Vec<Need>,
    ) -> (u64, oneshot::Receiver<()>) {
        let (granted, receiver) = oneshot::channel();
        let halftime = now + deadline.since(now) / 2;
        let group =
            WaitingGroup { needs, arrived: now, halftime, patience: FIRST_PATIENCE, granted };
        self.next_id += 1;
        self.waiting.insert(self.next_id, group);
        (self.next_id, receiver)
    }

    /// Ends the need of `group` for `key`. A group that is still waiting is removed.
    pub(super) fn end(&mut self, group: u64, key: u64) {
        self.waiting.remove(&group);
        let Some(slots) = self.keys.get_mut(&key) else { return };
        slots.needs.retain(|(other, _)| *other != group);
        let surplus = slots.spare.saturating_sub(slots.count());
        slots.spare -= surplus;
        self.spare -= surplus;
        if slots.needs.is_empty() {
            self.keys.remove(&key);
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The slots for requests whose keys have no spare one.
    pub(super) fn available(&self) -> usize {
        match self.hold_back {
            Some(_) => 0,
            None => self.free(),
        }
    }

    pub(super) fn has_any_spare(&self) -> bool {
        self.spare > 0
    }

    pub(super) fn has_spare(&self, key: Option<u64>) -> bool {
        key.and_then(|key| self.keys.get(&key)).is_some_and(|slots| slots.spare > 0)
    }

    /// Lends a spare slot of `key` if there is one, or else an [available](Self::available) one.
    pub(super) fn lend(&mut self, now: BootInstant, key: Option<u64>) {
        self.loans.push((key, now));
        match key.and_then(|key| self.keys.get_mut(&key)).filter(|slots| slots.spare > 0) {
            Some(slots) => {
                slots.spare -= 1;
                self.spare -= 1;
            }
            None => self.is_single_due = false,
        }
    }

    pub(super) fn on_returned(&mut self, key: Option<u64>) {
        // Of several loans for one key, the newest is the most likely to be short.
        if let Some(index) = self.loans.iter().rposition(|(other, _)| *other == key) {
            self.loans.remove(index);
        }
        if let Some(slots) = key.and_then(|key| self.keys.get_mut(&key))
            && slots.spare < slots.count()
        {
            slots.spare += 1;
            self.spare += 1;
        }
    }

    /// Gives groups their slots. Call it after every change, and at the time that it returns.
    pub(super) fn schedule(
        &mut self,
        now: BootInstant,
        has_single_waiter: bool,
    ) -> Option<BootInstant> {
        let previous = self.hold_back.take();
        if let Some(expired) = previous.filter(|previous| now >= previous.until)
            && let Some(group) = self.waiting.get_mut(&expired.group)
        {
            group.patience = group.patience.saturating_mul(2);
            self.old_until = now;
        }

        self.is_single_due &= has_single_waiter;
        while !self.is_single_due {
            match self.next(now)? {
                Next::Grant(id) => {
                    self.grant(id);
                    self.is_single_due = has_single_waiter;
                }
                Next::HoldBack(id) => return self.hold_back_for(id, now, previous),
            }
        }
        None
    }

    fn next(&self, now: BootInstant) -> Option<Next> {
        let in_time = self.waiting.iter().filter(|(_, group)| now <= group.halftime);
        let late = self.waiting.iter().filter(|(_, group)| now > group.halftime);
        in_time.chain(late).find_map(|(id, group)| {
            let missing = self.further_slots(group)?.saturating_sub(self.free());
            if missing == 0 {
                return Some(Next::Grant(*id));
            }
            let since = group.arrived.max(self.old_until);
            let older = self.loans.partition_point(|(_, began)| *began <= since);
            (missing <= self.loans.len() - older).then_some(Next::HoldBack(*id))
        })
    }

    /// How many free slots `group` needs, or `None` while it is behind another with the same first key.
    fn further_slots(&self, group: &WaitingGroup) -> Option<usize> {
        let further = |need: &Need| {
            let Some(slots) = self.keys.get(&need.key) else { return Some(1) };
            if need.is_leading && slots.needs.iter().any(|(_, other)| other.is_leading) {
                return None;
            }
            Some(slots.count_with(Some(*need)) - slots.count())
        };
        group.needs.iter().map(further).sum()
    }

    fn grant(&mut self, id: u64) {
        let Some(group) = self.waiting.remove(&id) else { return };
        for need in group.needs {
            let slots = self.keys.entry(need.key).or_default();
            let further = slots.count_with(Some(need)) - slots.count();
            slots.needs.push((id, need));
            slots.spare += further;
            self.spare += further;
        }
        // A caller that has gone ends its needs.
        let _ = group.granted.send(());
    }

    /// Returns when that ends, unless an earlier call of [`schedule`](Self::schedule) is due anyway.
    fn hold_back_for(
        &mut self,
        group: u64,
        now: BootInstant,
        previous: Option<HoldBack>,
    ) -> Option<BootInstant> {
        let until = match previous {
            Some(previous) if previous.group == group && now < previous.until => previous.until,
            _ => now + self.waiting.get(&group)?.patience,
        };
        self.hold_back = Some(HoldBack { group, until });
        if now < self.wake_at && self.wake_at <= until {
            return None;
        }
        self.wake_at = until;
        Some(until)
    }

    fn free(&self) -> usize {
        self.size.saturating_sub(self.loans.len() + self.spare)
    }
}

#[cfg(test)]
mod tests;
