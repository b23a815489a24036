//! Rules that act on frames containing a byte pattern.

use std::sync::{Arc, Condvar, PoisonError};
use std::time::Duration;

use lockkit_core::support::Mutex;

use super::{Disconnect, Toward};
use crate::servers::{Result, ServerError};

/// What the proxy does with a matching frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Forwards the frame, and only counts the match.
    Count,
    /// Silently discards the frame.
    Lose,
    /// Delays the frame, and with it all later frames in that direction of the connection.
    Delay(Duration),
    /// Discards the frame and closes the connection. A matching request never reaches the server.
    Cut(Disconnect),
    /// Forwards a request, then closes the connection instead of delivering the response. The
    /// request takes effect, but its outcome is unknown to the client.
    ///
    /// This assumes one response per request. With [`Framing::Raw`](super::Framing::Raw), the next
    /// bytes from the server count as the response.
    CutAtAnswer(Disconnect),
    /// Like [`CutAtAnswer`](Self::CutAtAnswer), but keeps the connection open, and delivers these bytes
    /// instead of the response and of every later one.
    ReplaceResponse(&'static [u8]),
}

/// A byte pattern and an action for the frames that contain it. Rules are evaluated in insertion
/// order, up to the first match whose action is not [`Action::Count`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Rule {
    pub(super) toward: Toward,
    pub(super) bytes: Vec<u8>,
    pub(super) action: Action,
    pub(super) times: u64,
}

impl Rule {
    /// Matches client frames that contain `bytes`. An empty pattern matches every frame. The
    /// default action is [`Action::Count`].
    pub fn requests(bytes: impl Into<Vec<u8>>) -> Self {
        Self { toward: Toward::Server, bytes: bytes.into(), action: Action::Count, times: u64::MAX }
    }

    /// Matches responses and push messages that contain `bytes`.
    pub fn responses(bytes: impl Into<Vec<u8>>) -> Self {
        Self { toward: Toward::Client, ..Self::requests(bytes) }
    }

    /// Sets the action.
    pub fn act(mut self, action: Action) -> Self {
        self.action = action;
        self
    }

    /// Limits the rule to its first `times` matches. The default is unlimited.
    pub fn times(mut self, times: u64) -> Self {
        self.times = times;
        self
    }

    pub(super) fn matches(&self, frame: &[u8]) -> bool {
        self.bytes.is_empty() || frame.windows(self.bytes.len()).any(|part| part == self.bytes)
    }
}

/// The match counter of a [`Rule`].
#[derive(Debug, Clone, Default)]
pub struct Hits {
    count: Arc<(Mutex<u64>, Condvar)>,
}

impl Hits {
    /// The number of matches so far.
    pub fn count(&self) -> u64 {
        *self.count.0.lock()
    }

    /// Waits for at least `times` matches.
    ///
    /// # Errors
    /// If `limit` elapses first.
    pub fn wait(&self, times: u64, limit: Duration) -> Result<()> {
        let (count, changed) = &*self.count;
        let count = count.lock();
        let waited = changed.wait_timeout_while(count, limit, |count| *count < times);
        let (count, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if *count >= times {
            return Ok(());
        }
        Err(ServerError::new(format!(
            "expected {times} rule matches, found {count} after {limit:?}"
        )))
    }

    pub(super) fn increment(&self) {
        let (count, changed) = &*self.count;
        *count.lock() += 1;
        changed.notify_all();
    }
}
