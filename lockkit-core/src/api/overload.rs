//! The parts of [`Core`] with which backends take part in the client's admission policy.

use super::Core;
use crate::backend::Deadline;
use crate::driver::QueuedRequest;

/// # For backends: overload
impl Core {
    /// Draws a copy of an overdue request from the client's budget for copies and retries. Returns
    /// `false` if the copy must not be sent.
    ///
    /// A backend that sends copies must call it before each one. The engine then also knows that a copy
    /// may arrive late, and repeats the release to undo it.
    pub fn allows_copy(&self, deadline: Deadline) -> bool {
        self.outermost().client().allows_copy(deadline.priority())
    }

    /// Counts a request that waits in a queue of the backend, until the result is dropped or marked as
    /// [sent](QueuedRequest::sent).
    pub fn queued_request(&self) -> QueuedRequest {
        QueuedRequest::new(self.outermost().client())
    }

    /// The core that runs the claims of this one's backend.
    fn outermost(&self) -> Self {
        self.parent().map_or_else(|| self.clone(), |(parent, _)| parent)
    }
}
