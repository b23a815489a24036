//! The bounded queue of events for one subscriber.

use std::collections::{BTreeMap, HashMap};

use crate::runtime::CallerSpan;
use crate::types::{Event, EventKind, Token};

/// The length at which a backlog starts to drop events.
const CAPACITY: usize = 16_384;

/// Events that a subscriber has not received yet.
///
/// Subscribers derive gauges from *sequences* of events, such as `Waiting`, `Acquired`, `Released`,
/// so a sequence is delivered whole or not at all. A full backlog drops standalone events, and the
/// sequences that both start and end while it is full. Its length is therefore at most [`CAPACITY`]
/// plus two events for each claim that is live now or was live when it filled up.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: BTreeMap<u64, (Event, Option<CallerSpan>)>,
    next_index: u64,
    /// The entries of the unfinished sequences that started while the backlog was full.
    droppable: HashMap<SequenceId, Vec<u64>>,
    /// The entry of the [`EventKind::Backlog`] that arrived last while this backlog was full.
    latest_report: Option<u64>,
    dropped: u64,
}

/// A claim's token, or `None` for an outage of the store.
type SequenceId = Option<Token>;

/// The position of an event in its sequence.
enum Position {
    First(SequenceId),
    Middle(SequenceId),
    Last(SequenceId),
    Standalone,
}

impl Backlog {
    pub(super) fn push(&mut self, event: &Event, caller: Option<&CallerSpan>) {
        let index = self.next_index;
        self.next_index += 1;
        if self.entries.len() < CAPACITY {
            self.entries.insert(index, (event.clone(), caller.cloned()));
        } else if let EventKind::Backlog { .. } = event.kind {
            // It reports totals, so the latest is enough, but that one must arrive.
            let replaced =
                self.latest_report.replace(index).and_then(|old| self.entries.remove(&old));
            self.dropped += u64::from(replaced.is_some());
            self.entries.insert(index, (event.clone(), None));
        } else if self.admit_overflow(event, index) {
            // Omit the span: any thread may drop this entry, and closing a span can block on the
            // application's logger.
            self.entries.insert(index, (event.clone(), None));
        } else {
            self.dropped += 1;
        }
    }

    fn admit_overflow(&mut self, event: &Event, index: u64) -> bool {
        match position(event) {
            Position::First(id) => {
                self.droppable.insert(id, vec![index]);
            }
            Position::Middle(id) => {
                self.droppable.entry(id).and_modify(|indexes| indexes.push(index));
            }
            Position::Last(id) => {
                let Some(earlier) = self.droppable.remove(&id) else { return true };
                for index in earlier {
                    self.entries.remove(&index);
                    self.dropped += 1;
                }
                return false;
            }
            Position::Standalone => return false,
        }
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The events in order, followed by [`EventKind::EventsDropped`] if any were dropped.
    pub(super) fn into_events(self) -> impl Iterator<Item = (Event, Option<CallerSpan>)> {
        let count = self.dropped;
        let report = match self.entries.values().next() {
            Some((first, _)) if count > 0 => {
                let kind = EventKind::EventsDropped { count };
                Some((Event::new(first.backend, first.name.clone(), None, kind), None))
            }
            _ => None,
        };
        self.entries.into_values().chain(report)
    }
}

fn position(event: &Event) -> Position {
    let id = event.claim.as_ref().map(|claim| claim.token);
    match event.kind {
        EventKind::Waiting
        | EventKind::Acquired { after_waiting: false, .. }
        | EventKind::Unavailable => Position::First(id),
        EventKind::Acquired { after_waiting: true, .. } => Position::Middle(id),
        EventKind::Reentered { waiter: Some(waiter) } => Position::Last(Some(waiter)),
        EventKind::AcquireFailed { after_waiting: true, .. }
        | EventKind::AcquireCancelled { after_waiting: true, .. }
        | EventKind::Released { .. }
        | EventKind::ReleaseMismatch { .. }
        | EventKind::ReleaseGivenUp { .. }
        | EventKind::Lost { .. }
        | EventKind::Available { .. } => Position::Last(id),
        EventKind::Reentered { waiter: None }
        | EventKind::AcquireFailed { after_waiting: false, .. }
        | EventKind::AcquireCancelled { after_waiting: false, .. }
        | EventKind::Renewed
        | EventKind::RenewalFailed { .. }
        | EventKind::ReleaseFailed { .. }
        | EventKind::Backlog { .. }
        | EventKind::Warning { .. }
        | EventKind::JobCalled { .. }
        | EventKind::OccurrencesSkipped { .. }
        | EventKind::EventsDropped { .. } => Position::Standalone,
    }
}
