//! The parts of [`Core`] with which backends take part in the client's admission policy.

use super::Core;
use crate::backend::Deadline;
use crate::driver::QueuedRequest;
use crate::machine::admission::Priority;

/// # For backends: overload
impl Core {
    /// Draws a copy of an overdue request from the client's budget for copies and retries. Returns
    /// `false` if the copy must not be sent.
    ///
    /// A backend that sends copies must call it before each one. The engine then also knows that a copy
    /// may arrive late, and repeats the release to undo it.
    pub fn allows_copy(&self, deadline: Deadline) -> bool {
        let outermost = self.outermost();
        let is_allowed = outermost.client().allows_repeat(deadline.priority());
        // The copy of a renewal cannot store a claim.
        if is_allowed && deadline.priority() != Priority::Renewal {
            self.client().record_copy();
            for parent in self.parents() {
                parent.client().record_copy();
            }
        }
        is_allowed
    }

    /// Counts a request that waits in a queue of the backend, until the result is dropped or marked as
    /// [sent](QueuedRequest::sent).
    pub fn queued_request(&self) -> QueuedRequest {
        self.outermost().client().queued_in_backend()
    }

    /// The core that runs the claims of this one's backend.
    fn outermost(&self) -> Self {
        self.parent().map_or_else(|| self.clone(), |(parent, _)| parent)
    }
}
