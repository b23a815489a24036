//! The writes that record the start of a run.
//!
//! Their order is the reverse of [`Record::watermarks`].

use super::attempt::Attempt;
use super::decision::{Slot, Timetable};
use super::names::{RecordNames, detail};
use super::record::Record;
use super::selection::{Handled, Selection};
use crate::types::Key;

/// A watermark to raise.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) name: Key,
    pub(super) value: u64,
    /// Whether the call fails without it.
    pub(super) is_required: bool,
}

impl Write {
    pub(super) fn new(name: &Key, value: u64) -> Self {
        Self { name: name.clone(), value, is_required: true }
    }
}

/// What determines the writes of a call.
pub(super) struct Plan<'a> {
    pub(super) names: &'a RecordNames,
    pub(super) timetable: &'a dyn Timetable,
    pub(super) record: &'a Record,
    /// Whether the call is the first with its schedule.
    pub(super) is_first: bool,
}

impl Plan<'_> {
    /// The writes before the work of `attempt`. `selection` is that of [`selection`](Self::selection).
    pub(super) fn start(
        &self,
        slot: &Slot,
        attempt: Attempt,
        selection: Option<Selection>,
    ) -> Vec<Write> {
        let Self { names, record, .. } = self;
        // A success needs these two, and work whose success could not be recorded must not start.
        let mut writes = vec![Write::new(&names.origin, slot.origin)];
        if record.success == 0 {
            writes.push(Write::new(&names.success, 0));
        }

        if record.attempt.is_some_and(|last| last.start >= slot.opens && !last.has_succeeded()) {
            // The run does not need this watermark, so a full store must not prevent the retry.
            writes.push(Write { is_required: false, ..Write::new(&names.retry, attempt.start) });
        }
        writes.push(Write::new(&names.attempt, attempt.encode()));
        writes.extend(self.select(selection));
        writes.extend(self.handle(slot.at, false));
        writes.extend(names.started.as_ref().map(|started| Write::new(started, slot.at)));
        writes
    }

    /// Returns the last attempt if the start of `slot` changes nothing else in the record. That attempt has
    /// ended in an earlier slot, so any further run would replace it.
    pub(super) fn only_replaced_attempt(&self, slot: &Slot) -> Option<Attempt> {
        let Self { names, record, .. } = self;
        let last = record.attempt?;
        let is_routine = last.has_succeeded()
            && last.start < slot.opens
            && record.success != 0
            && record.origin == slot.origin
            && names.started.is_none()
            && self.is_selected();
        is_routine.then_some(last)
    }

    fn is_selected(&self) -> bool {
        let id = self.timetable.id();
        !self.is_first && self.record.selection.is_some_and(|previous| previous.timetable == id)
    }

    /// The record of the call's timetable at `now`, unless the store has it.
    pub(super) fn selection(&self, now: u64) -> Option<Selection> {
        if self.is_selected() {
            return None;
        }
        let is_return = self.timetable.text().is_some() && !self.is_first;
        Some(Selection::after(self.record.selection, self.timetable.id(), is_return, now))
    }

    /// The writes that store `selection`.
    pub(super) fn select(&self, selection: Option<Selection>) -> Vec<Write> {
        let Some(selection) = selection else { return Vec::new() };
        let mut writes = Vec::new();
        // A schedule that is too long for a name is listed as unknown.
        if let Some(Ok(name)) = self.timetable.text().map(|text| detail(&self.names.key, text)) {
            writes.push(Write::new(&name, 1));
        }
        writes.push(Write::new(&self.names.selection, selection.encode()));
        writes
    }

    /// The write that records that the occurrence `at` has started or is skipped.
    pub(super) fn handle(&self, at: u64, is_too_late: bool) -> Option<Write> {
        let handled = Handled { at, is_too_late, timetable: self.timetable.id() };
        Some(Write::new(self.names.handled.as_ref()?, handled.encode()))
    }
}
