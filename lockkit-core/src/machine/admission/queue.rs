//! The order in which waiting requests are served.

use std::collections::{BTreeMap, BTreeSet};

/// After this many requests have passed the oldest one, it goes next.
const MAX_PASSES: u32 = 8;

/// How urgent a request is. The most urgent comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Keeps a held lock.
    Renewal,
    /// Frees a key, or records a job.
    Release,
    /// May be granted: a first attempt, or one that follows a notification.
    Acquire,
    /// Probably finds nothing new.
    Poll,
}

/// What decides a request's place in a [`RequestQueue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// How urgent the request is.
    pub priority: Priority,
    /// The hash of the request's key, if it has one.
    pub key: Option<u64>,
}

/// Requests that wait for their turn, identified by numbers that increase with their arrival.
///
/// - The most urgent priority goes first.
/// - Acquires and polls go newest first. Under overload, the oldest have the least time left, so in
///   order of arrival every caller would wait for most of its timeout.
/// - The requests for one key keep their order.
/// - The oldest request gets a share of the turns, so that none starves.
#[derive(Debug)]
pub struct RequestQueue<T> {
    entries: BTreeMap<u64, (Rank, T)>,
    /// Maps each [`position`] to its request.
    by_urgency: BTreeMap<(Priority, u64), u64>,
    by_key: BTreeSet<(Rank, u64)>,
    /// How many requests have been served before the oldest one.
    passes: u32,
    /// Requests with a lower number no longer count as the oldest.
    oldest_from: u64,
}

impl<T> Default for RequestQueue<T> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            by_urgency: BTreeMap::new(),
            by_key: BTreeSet::new(),
            passes: 0,
            oldest_from: 0,
        }
    }
}

fn position(id: u64, priority: Priority) -> (Priority, u64) {
    if priority < Priority::Acquire { (priority, id) } else { (priority, u64::MAX - id) }
}

impl<T> RequestQueue<T> {
    /// Whether no request is waiting.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds the request `id`.
    pub fn push(&mut self, id: u64, rank: Rank, value: T) {
        self.entries.insert(id, (rank, value));
        self.by_urgency.insert(position(id, rank.priority), id);
        self.by_key.insert((rank, id));
        self.oldest_from = self.oldest_from.min(id);
    }

    /// Removes a request that will not be served.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let (rank, value) = self.entries.remove(&id)?;
        self.by_urgency.remove(&position(id, rank.priority));
        self.by_key.remove(&(rank, id));
        Some(value)
    }

    /// Removes the requests for which `is_selected` returns `true`.
    pub fn remove_if(&mut self, is_selected: impl Fn(&T) -> bool) -> Vec<T> {
        let selected = self.entries.iter().filter(|(_, (_, value))| is_selected(value));
        let ids: Vec<_> = selected.map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Whether the request `id` is waiting.
    pub fn contains(&self, id: u64) -> bool {
        self.entries.contains_key(&id)
    }

    /// The waiting requests, the most urgent first.
    pub fn by_urgency(&self) -> impl Iterator<Item = (u64, Priority)> {
        self.by_urgency.iter().map(|((priority, _), id)| (*id, *priority))
    }

    pub(super) fn values(&self) -> impl ExactSizeIterator<Item = &T> {
        self.entries.values().map(|(_, value)| value)
    }

    /// The request whose turn it is.
    pub fn peek(&self) -> Option<(u64, Priority, &T)> {
        let (most_urgent, priority) = self.by_urgency().next()?;
        let is_oldest_due = priority != Priority::Renewal && self.is_oldest_due();
        self.first_for_key_of(if is_oldest_due { self.oldest()? } else { most_urgent })
    }

    /// The acquire that arrived last, or else any request that did.
    pub(super) fn peek_newest(&self) -> Option<(u64, Priority, &T)> {
        let acquire = self.by_urgency.range((Priority::Acquire, 0)..(Priority::Poll, 0)).next();
        self.first_for_key_of(*acquire.map_or(self.entries.last_key_value()?.0, |(_, id)| id))
    }

    fn first_for_key_of(&self, mut id: u64) -> Option<(u64, Priority, &T)> {
        let (rank, _) = self.entries.get(&id)?;
        if rank.key.is_some() {
            id = self.by_key.range((*rank, 0)..).next()?.1;
        }
        Some((id, rank.priority, &self.entries.get(&id)?.1))
    }

    /// Removes a request in order to serve it.
    pub fn take(&mut self, id: u64) -> Option<T> {
        if self.oldest().is_some_and(|oldest| id <= oldest) {
            self.passes = 0;
        } else {
            self.record_pass(self.entries.get(&id)?.0.priority);
        }
        self.remove(id)
    }

    /// Records that a request was served before the oldest one, if there is one. Those of holders do not
    /// count, because only earlier grants cause them.
    pub(super) fn record_pass(&mut self, priority: Priority) {
        if self.is_empty() {
            self.passes = 0;
        } else if priority >= Priority::Acquire {
            self.passes = self.passes.saturating_add(1);
        }
    }

    pub(super) fn is_oldest_due(&self) -> bool {
        self.passes >= MAX_PASSES && self.oldest().is_some()
    }

    /// Keeps the turn of the oldest request from those that are `too_late` to use it.
    pub fn skip_oldest_while(&mut self, too_late: impl Fn(&T) -> bool) {
        for (id, (_, value)) in self.entries.range(self.oldest_from..) {
            if !too_late(value) {
                break;
            }
            self.oldest_from = id + 1;
        }
    }

    fn oldest(&self) -> Option<u64> {
        self.entries.range(self.oldest_from..).next().map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::Priority::{Acquire, Poll, Release, Renewal};
    use super::*;

    fn order(requests: &[(Priority, Option<u64>)]) -> Vec<u64> {
        let mut queue = RequestQueue::default();
        for (id, &(priority, key)) in (0..).zip(requests) {
            queue.push(id, Rank { priority, key }, id);
        }
        std::iter::from_fn(|| queue.take(queue.peek()?.0)).collect()
    }

    #[test]
    fn priorities_go_in_order_and_acquires_go_newest_first() {
        let requests = [Poll, Acquire, Acquire, Release, Release, Renewal].map(|p| (p, None));
        assert_eq!(order(&requests), [5, 3, 4, 2, 1, 0]);
    }

    #[test]
    fn the_newest_acquire_is_preferred_as_a_probe() {
        let mut queue = RequestQueue::default();
        for (id, priority) in (0..).zip([Release, Acquire, Acquire, Poll]) {
            queue.push(id, Rank { priority, key: None }, id);
        }
        let probes: Vec<_> = std::iter::from_fn(|| queue.take(queue.peek_newest()?.0)).collect();
        assert_eq!(probes, [2, 1, 3, 0]);
    }

    #[test]
    fn the_requests_for_one_key_keep_their_order() {
        let requests = [7, 8, 7, 9, 7].map(|key| (Acquire, Some(key)));
        assert_eq!(order(&requests), [0, 2, 4, 3, 1]);
    }

    #[test]
    fn the_oldest_request_gets_a_share_of_the_turns() {
        let mut requests = vec![(Poll, None)];
        requests.extend([(Acquire, None); 20]);
        assert_eq!(order(&requests).iter().position(|id| *id == 0), Some(8));
        requests.extend([(Renewal, None); 20]);
        assert_eq!(order(&requests).iter().position(|id| *id == 0), Some(28));
    }
}
