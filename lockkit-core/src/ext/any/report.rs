//! The event of a call that gets no key. Its steps have none, because most of them are expected to fail.

use crate::api::{Core, Guard};
use crate::types::{BootInstant, EventKind, Key, Mode, Result, Subject, Token};

/// Reports the call as cancelled if it is dropped before its [end](Self::end).
pub(super) struct Report<'a> {
    core: &'a Core,
    /// The key that stands for the pool. It is taken when the call ends.
    key: Option<Key>,
    started: BootInstant,
}

impl<'a> Report<'a> {
    pub(super) fn begin(core: &'a Core, key: Key) -> Self {
        Self { core, key: Some(key), started: core.scheduler().now() }
    }

    pub(super) fn end(mut self, result: &Result<Guard>) {
        let Err(error) = result else {
            self.key = None;
            return;
        };
        let waited = self.core.scheduler().now().since(self.started);
        self.emit(EventKind::AcquireFailed {
            after_waiting: false,
            waited,
            reason: error.reason(),
        });
    }

    fn emit(&mut self, kind: EventKind) {
        let Some(key) = self.key.take() else { return };
        let subject = || Subject::new(key, Token::new(), Mode::Exclusive);
        self.core.client().events.emit(|| (Some(subject()), kind));
    }
}

impl Drop for Report<'_> {
    fn drop(&mut self) {
        if self.key.is_some() {
            let waited = self.core.scheduler().now().since(self.started);
            self.emit(EventKind::AcquireCancelled { after_waiting: false, waited });
        }
    }
}
