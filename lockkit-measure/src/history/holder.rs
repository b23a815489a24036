//! Records the interval in which a worker considers a lock held.

use lockkit_core::{BootInstant, Error, Guard};

/// A holder's observations of its guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The fencing token, if the backend issues them.
    pub fence: Option<u64>,
    /// The first and last instant at which the holder considered the lock held. `None` if it never
    /// did, for example because the process was paused before the acquire returned.
    pub held_interval: Option<(BootInstant, BootInstant)>,
    /// The last lease deadline that the holder observed.
    pub deadline: BootInstant,
    /// When the holder detected a loss, and the reason. The reason `unheard` means that the outcome
    /// is unknown: the guard was dropped, the release failed or the process was killed.
    pub loss: Option<(BootInstant, String)>,
}

/// The reason in [`Hold::loss`] when the holder could not observe how its claim ended.
pub const OUTCOME_UNKNOWN: &str = "unheard";

/// A guard, with the observations made by polling it.
#[derive(Debug)]
pub struct Holder {
    guard: Guard,
    hold: Hold,
}

impl Holder {
    /// Starts observing `guard`. The hold begins with the first [`poll`](Self::poll).
    pub fn new(guard: Guard) -> Self {
        let hold = Hold {
            fence: guard.fence(),
            held_interval: None,
            deadline: BootInstant::from_nanos(0),
            loss: None,
        };
        Self { guard, hold }
    }

    /// Records the guard's state, and returns whether the lock is still held.
    pub fn poll(&mut self) -> bool {
        // Read the clock first. A lost lock never becomes held again, so if the check below finds
        // the lock held, it was also held at `now`.
        let now = BootInstant::now();
        let held = match self.guard.deadline() {
            Some(deadline) => {
                self.hold.deadline = deadline;
                true
            }
            None => false,
        };
        if held {
            let from = self.hold.held_interval.map_or(now, |(from, _)| from);
            self.hold.held_interval = Some((from, now));
        } else if self.hold.loss.is_none() {
            let reason = self.guard.loss().map_or(OUTCOME_UNKNOWN, |lost| lost.reason.reason());
            self.hold.loss = Some((BootInstant::now(), reason.to_owned()));
            if reason == "expired"
                && let Some((_, until)) = &mut self.hold.held_interval
            {
                // The guard stayed valid between the last poll and its deadline.
                *until = (*until).max(self.hold.deadline);
            }
        }
        held
    }

    /// Returns the observations so far.
    pub fn hold(&self) -> &Hold {
        &self.hold
    }

    /// Releases the lock and returns the observations. A failed release is recorded as a loss.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release continues in the background and the observations are
    /// lost.
    pub async fn release(mut self) -> Hold {
        self.poll();
        let result = self.guard.release().await;
        let reason = match result {
            Ok(()) => return self.hold,
            Err(Error::Lost(lost)) => lost.reason.reason(),
            // The release continues in the background, so its outcome is unknown. This can happen
            // without a fault, because a busy store can exceed the release timeout.
            Err(_) => OUTCOME_UNKNOWN,
        };
        self.record_loss(reason);
        self.hold
    }

    /// Drops the guard. The release runs in the background, so its outcome is unknown.
    pub fn drop(mut self) -> Hold {
        self.poll();
        self.record_loss(OUTCOME_UNKNOWN);
        self.hold
    }

    /// Keeps only the first loss.
    fn record_loss(&mut self, reason: &str) {
        self.hold.loss.get_or_insert_with(|| (BootInstant::now(), reason.to_owned()));
    }
}
