//! Tracks the state of one claim's token on every instance.
//!
//! A request can take effect long after it timed out. A delayed acquire attempt is harmless while
//! the caller holds or waits for the lock, because attempts are idempotent. A delayed release could
//! remove a vote that has since been counted towards a quorum. Two rules prevent that:
//!
//! - An instance receives no new attempt until it has acknowledged the previous release.
//! - After an unacknowledged release, the claim switches to a new token as soon as that instance
//!   responds again.

use std::time::Duration;

use lockkit_core::support::{Mutex, Outcome};
use lockkit_core::{BootInstant, Mode, Token};
use tokio::sync::Notify;

use super::cleanup::{Cleanup, Ended};
use super::votes::Vote;
use crate::error::BackendError;
use crate::format::keys::Keys;

/// One claim token and its state on every instance.
#[derive(Debug)]
pub(super) struct QuorumState {
    pub(super) token: Token,
    pub(super) keys: Keys,
    mode: Mode,
    state: Mutex<State>,
    changed: Notify,
}

/// Identifies one round of a claim.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoundId {
    number: u32,
    /// Whether its attempts may leave a writer-intent marker, which blocks new readers.
    writer_intent: bool,
}

#[derive(Debug)]
struct State {
    instances: Vec<InstanceState>,
    /// The number of the current round. A round sends one attempt to each available instance.
    round: u32,
    /// Rounds up to this number did not reach a quorum.
    last_failed_round: u32,
    /// Whether no retry follows the failed round.
    final_round: bool,
    ended: Option<Ended>,
}

#[derive(Debug, Default)]
struct InstanceState {
    /// The round of the attempt that is in flight.
    in_flight: Option<u32>,
    /// The vote in the current round.
    vote: Option<Vote>,
    attempted: bool,
    /// Whether the last response was a grant.
    granted: bool,
    /// The number of unacknowledged attempts, each of which may still take effect.
    in_doubt_attempts: u32,
    /// Whether a [`Cleanup`] has taken responsibility for unacknowledged attempts.
    cleanup_scheduled: bool,
    /// Whether the instance may store a writer-intent marker for this token.
    writer_intent: bool,
    release: Release,
    /// Whether a release has been sent since the last attempt.
    release_sent: bool,
    /// Whether a release can arrive at any time, because one is unacknowledged or is being repeated
    /// to catch delayed attempts.
    late_release_possible: bool,
    /// Whether `last_error` is the server's rejection of a release.
    release_rejected: bool,
    last_error: Option<BackendError>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Release {
    #[default]
    NotStarted,
    InProgress,
    /// The instance acknowledged the release. `freed` is whether the claim existed.
    Done {
        freed: bool,
    },
}

/// The number of instances with each result of a release.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReleaseCounts {
    /// Instances on which the release removed the claim.
    pub(super) freed: usize,
    /// Instances that did not have the claim.
    pub(super) absent: usize,
    /// Instances that rejected the release.
    pub(super) rejected: usize,
    /// Those of the `rejected` instances whose error is permanent.
    pub(super) rejected_permanently: usize,
}

impl QuorumState {
    pub(super) fn new(servers: usize, token: Token, keys: Keys, mode: Mode) -> Self {
        let instances = (0..servers).map(|_| InstanceState::default()).collect();
        let state = Mutex::new(State {
            instances,
            round: 0,
            last_failed_round: 0,
            final_round: false,
            ended: None,
        });
        Self { token, keys, mode, state, changed: Notify::new() }
    }

    /// Calls `check` after every state change, until it returns `Some` or `limit` has passed.
    pub(super) async fn wait_for<T>(
        &self,
        limit: Duration,
        check: impl FnMut(&Self) -> Option<T>,
    ) -> Option<T> {
        tokio::time::timeout(limit, self.until(check)).await.ok()
    }

    /// Like [`wait_for`](Self::wait_for), without a limit.
    pub(super) async fn until<T>(&self, mut check: impl FnMut(&Self) -> Option<T>) -> T {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(found) = check(self) {
                return found;
            }
            changed.await;
        }
    }

    /// Whether any instance may store the claim although it is no longer wanted there.
    pub(super) fn is_releasing(&self) -> bool {
        let state = self.state.lock();
        (0..state.instances.len()).any(|index| state.is_releasing_on(index))
    }

    /// Like [`is_releasing`](Self::is_releasing), for one instance.
    pub(super) fn is_releasing_on(&self, index: usize) -> bool {
        self.state.lock().is_releasing_on(index)
    }

    pub(super) fn has_unsent_release(&self, index: usize) -> bool {
        let state = self.state.lock();
        state.is_releasing_on(index) && !state.instances[index].release_sent
    }

    /// Whether an instance is excluded from voting only because a late release of this token is
    /// possible.
    pub(super) fn needs_new_token(&self) -> bool {
        self.state.lock().instances.iter().any(|instance| {
            instance.late_release_possible && matches!(instance.release, Release::Done { .. })
        })
    }

    /// Whether an instance's vote is safe to count. It is not if a release has started, or will
    /// start once an attempt from a failed round completes.
    pub(super) fn is_vote_valid(&self, index: usize) -> bool {
        let state = self.state.lock();
        let instance = &state.instances[index];
        let from_failed_round =
            instance.in_flight.is_some_and(|round| round <= state.last_failed_round);
        instance.release == Release::NotStarted
            && !instance.late_release_possible
            && !from_failed_round
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().ended.is_some()
    }

    /// Whether no request with this token can still reach any instance.
    pub(super) fn is_clean(&self) -> bool {
        let idle = |instance: &InstanceState| {
            let in_doubt = instance.in_doubt_attempts > 0 || instance.cleanup_scheduled;
            instance.in_flight.is_none()
                && instance.release != Release::InProgress
                && !instance.late_release_possible
                && !in_doubt
        };
        self.state.lock().instances.iter().all(idle)
    }

    /// Whether no attempt or release is in progress on any instance.
    pub(super) fn is_settled(&self) -> bool {
        self.is_settled_on(|_| true)
    }

    /// Like [`is_settled`](Self::is_settled), for the instances whose index `selects` accepts.
    pub(super) fn is_settled_on(&self, selects: impl Fn(usize) -> bool) -> bool {
        self.state.lock().instances.iter().enumerate().all(|(index, instance)| {
            !selects(index)
                || (instance.in_flight.is_none() && instance.release != Release::InProgress)
        })
    }

    /// Makes a repeated release report that the claim was not found.
    pub(super) fn mark_release_reported(&self) {
        for instance in &mut self.state.lock().instances {
            if let Release::Done { freed } = &mut instance.release {
                *freed = false;
            }
        }
    }

    /// Starts a round. Returns it, and the instances that can receive an acquire attempt at once.
    /// If `waits` is set, a writer may leave an intent marker.
    pub(super) fn start_round(&self, waits: bool) -> (RoundId, Vec<usize>) {
        let mut state = self.state.lock();
        state.round += 1;
        state.final_round = false;
        let writer_intent = waits && self.mode == Mode::Exclusive;
        let round = RoundId { number: state.round, writer_intent };
        let mut targets = Vec::with_capacity(state.instances.len());
        for (index, instance) in state.instances.iter_mut().enumerate() {
            if instance.start_attempt(round) {
                targets.push(index);
            } else {
                let error = instance.last_error.clone();
                instance.vote = Some(error.map_or_else(Vote::skipped, Vote::Failed));
            }
        }
        (round, targets)
    }

    /// Starts `round` on an instance that it has skipped, if that is possible and useful now.
    pub(super) fn join_round(&self, index: usize, round: RoundId) -> bool {
        let mut state = self.state.lock();
        round.number == state.round
            && state.is_wanted(round.number)
            && state.instances[index].start_attempt(round)
    }

    /// Whether a grant in `round` would be kept.
    pub(super) fn is_wanted(&self, round: RoundId) -> bool {
        self.state.lock().is_wanted(round.number)
    }

    /// Records that an extra copy of an attempt may still take effect.
    pub(super) fn add_in_doubt_attempt(&self, index: usize) {
        self.state.lock().instances[index].in_doubt_attempts += 1;
    }

    /// Records an instance's vote in `round`. Returns a cleanup if the attempt is no longer wanted.
    pub(super) fn on_vote(&self, index: usize, round: RoundId, vote: Vote) -> Option<Cleanup> {
        let round = round.number;
        let mut state = self.state.lock();
        let current = state.round;
        let last_failed_round = state.last_failed_round;
        let final_round = state.final_round;
        let ended = state.ended;
        let instance = &mut state.instances[index];
        instance.in_flight = None;
        if let Vote::Failed(error) = &vote {
            instance.in_doubt_attempts += u32::from(error.is_in_doubt());
            instance.last_error = Some(error.clone());
        } else {
            instance.last_error = None;
            instance.granted = matches!(vote, Vote::Granted);
        }
        if round == current {
            instance.vote = Some(vote);
        }
        let cleanup = match ended {
            Some(ended) => instance.end(self.mode, ended),
            None if round <= last_failed_round => instance.fail_round(self.mode, final_round),
            None => None,
        };
        drop(state);
        self.changed.notify_waiters();
        cleanup
    }

    /// The votes received in the current round.
    pub(super) fn votes(&self) -> Vec<Option<Vote>> {
        self.state.lock().instances.iter().map(|instance| instance.vote.clone()).collect()
    }

    /// Records that the round reached no quorum, and returns the partial grants to release, by
    /// instance index. `final_round` means that neither a retry nor a call to `end` will follow.
    pub(super) fn fail_round(&self, final_round: bool) -> Vec<(usize, Cleanup)> {
        let mut state = self.state.lock();
        state.last_failed_round = state.round;
        state.final_round = final_round;
        let mode = self.mode;
        let instances = state.instances.iter_mut().enumerate();
        let cleanups = instances
            .filter_map(|(index, instance)| Some((index, instance.fail_round(mode, final_round)?)))
            .collect();
        drop(state);
        self.changed.notify_waiters();
        cleanups
    }

    /// Ends the claim and returns the releases to send now. Instances with a request in flight are
    /// cleaned up when it completes.
    pub(super) fn end(&self, ended: Ended) -> Vec<(usize, Cleanup)> {
        let mut state = self.state.lock();
        let first = state.ended.is_none();
        state.ended = Some(ended);
        let mode = self.mode;
        let instances = state.instances.iter_mut().enumerate();
        let cleanups = instances
            .filter_map(|(index, instance)| {
                if first && let Release::Done { freed } = &mut instance.release {
                    // That release removed a partial grant of a failed round, not the held claim.
                    *freed = false;
                }
                Some((index, instance.end(mode, ended)?))
            })
            .collect();
        drop(state);
        self.changed.notify_waiters();
        cleanups
    }

    /// Ends the claim but leaves it stored until `until`, for `min_hold` or a resume. Returns
    /// deferred releases for the instances with unacknowledged attempts. In-flight attempts are also
    /// released at that time.
    pub(super) fn linger(&self, until: BootInstant) -> Vec<(usize, Cleanup)> {
        let mut state = self.state.lock();
        state.ended = Some(Ended { wake: true, not_before: until });
        let instances = state.instances.iter_mut().enumerate();
        instances
            .filter(|(_, instance)| instance.in_doubt_attempts > 0)
            .map(|(index, instance)| {
                let in_doubt_attempts = std::mem::take(&mut instance.in_doubt_attempts);
                instance.cleanup_scheduled = true;
                (index, Cleanup::after_min_hold(until, in_doubt_attempts))
            })
            .collect()
    }

    /// Ends the claim, so that in-flight attempts are released when they complete.
    pub(super) fn abandon(&self) {
        let ended = Ended { wake: false, not_before: BootInstant::now() };
        self.state.lock().ended.get_or_insert(ended);
    }

    /// Lets the attempts that follow this release proceed.
    pub(super) fn on_release_sent(&self, index: usize) {
        self.state.lock().instances[index].release_sent = true;
        self.changed.notify_waiters();
    }

    /// Records an acknowledged release. Returns a further cleanup if one is needed.
    pub(super) fn on_released(&self, index: usize, freed: bool) -> Option<Cleanup> {
        let mut state = self.state.lock();
        let ended = state.ended;
        let instance = &mut state.instances[index];
        if instance.release == Release::InProgress {
            // If a granted claim is missing, assume that an earlier, unacknowledged release freed
            // it. That is more likely than a lost claim, and if the claim had expired, the holder
            // would detect that from its local lease deadline.
            let freed = freed || (instance.granted && instance.late_release_possible);
            instance.release = Release::Done { freed: freed && ended.is_some() };
            instance.granted = false;
        }
        instance.last_error = None;
        instance.release_rejected = false;
        let cleanup = ended.and_then(|ended| instance.end(self.mode, ended));
        drop(state);
        self.changed.notify_waiters();
        cleanup
    }

    /// Records a failed release, which may still take effect if its outcome is unknown.
    pub(super) fn on_release_failed(&self, index: usize, error: BackendError) {
        let mut state = self.state.lock();
        let instance = &mut state.instances[index];
        instance.late_release_possible |= error.is_in_doubt();
        instance.release_rejected = error.outcome == Outcome::Rejected || !error.is_retryable();
        instance.last_error = Some(error);
        drop(state);
        self.changed.notify_waiters();
    }

    /// Records that retries of the release have stopped and the claim is left to its TTL.
    pub(super) fn on_expired(&self, index: usize) {
        let mut state = self.state.lock();
        let instance = &mut state.instances[index];
        if instance.release == Release::InProgress {
            instance.release = Release::Done { freed: false };
        }
        drop(state);
        self.changed.notify_waiters();
    }

    pub(super) fn attempts_finished(&self) -> bool {
        self.state.lock().instances.iter().all(|instance| instance.in_flight.is_none())
    }

    /// Counts the release results. Only meaningful after the claim has ended.
    pub(super) fn release_counts(&self) -> ReleaseCounts {
        let mut counts = ReleaseCounts::default();
        for instance in &self.state.lock().instances {
            match instance.release {
                Release::Done { freed: true } => counts.freed += 1,
                Release::Done { freed: false } => counts.absent += 1,
                Release::NotStarted if !instance.attempted => counts.absent += 1,
                Release::InProgress if instance.release_rejected => {
                    let is_permanent =
                        instance.last_error.as_ref().is_some_and(|error| !error.is_retryable());
                    counts.rejected += 1;
                    counts.rejected_permanently += usize::from(is_permanent);
                }
                Release::NotStarted | Release::InProgress => {}
            }
        }
        counts
    }

    /// The last error of each instance that has not acknowledged the release.
    pub(super) fn release_errors(&self) -> Vec<(usize, BackendError)> {
        let state = self.state.lock();
        let instances = state.instances.iter().enumerate();
        instances
            .filter(|(_, instance)| {
                instance.attempted && !matches!(instance.release, Release::Done { .. })
            })
            .map(|(index, instance)| {
                let timed_out = || BackendError::unknown("the release timed out");
                (index, instance.last_error.clone().unwrap_or_else(timed_out))
            })
            .collect()
    }
}

impl State {
    fn is_wanted(&self, round: u32) -> bool {
        round > self.last_failed_round && self.ended.is_none()
    }

    fn is_releasing_on(&self, index: usize) -> bool {
        let instance = &self.instances[index];
        let may_be_stored = instance.granted || instance.cleanup_scheduled;
        instance.in_flight.is_some_and(|round| !self.is_wanted(round))
            || (instance.release == Release::InProgress && may_be_stored)
    }
}

impl InstanceState {
    /// Returns `false` if an earlier request prevents the attempt.
    fn start_attempt(&mut self, round: RoundId) -> bool {
        if self.in_flight.is_some()
            || self.release == Release::InProgress
            || self.late_release_possible
        {
            return false;
        }
        self.in_flight = Some(round.number);
        self.vote = None;
        self.release = Release::NotStarted;
        self.release_sent = false;
        self.attempted = true;
        self.writer_intent |= round.writer_intent;
        true
    }

    /// Releases a partial grant, but keeps the intent marker because the writer is still waiting.
    /// Unacknowledged attempts are cleaned up only after the final round, since a retry supersedes
    /// them.
    fn fail_round(&mut self, mode: Mode, final_round: bool) -> Option<Cleanup> {
        let in_doubt = final_round && self.in_doubt_attempts > 0;
        let is_due = match self.release {
            Release::NotStarted => self.granted || in_doubt,
            Release::InProgress => false,
            Release::Done { .. } => in_doubt,
        };
        if !is_due || self.in_flight.is_some() {
            return None;
        }
        self.release = Release::InProgress;
        self.late_release_possible |= in_doubt;
        self.cleanup_scheduled |= in_doubt;
        let in_doubt_attempts =
            if in_doubt { std::mem::take(&mut self.in_doubt_attempts) } else { 0 };
        let full = mode != Mode::Exclusive;
        let not_before = BootInstant::now();
        Some(Cleanup { full, wake: false, not_before, granted: self.granted, in_doubt_attempts })
    }

    fn end(&mut self, mode: Mode, ended: Ended) -> Option<Cleanup> {
        let idle =
            self.in_flight.is_none() && self.release != Release::InProgress && self.attempted;
        let done = matches!(self.release, Release::Done { .. });
        if !idle || (done && !self.writer_intent && self.in_doubt_attempts == 0) {
            return None;
        }
        let in_doubt_attempts = std::mem::take(&mut self.in_doubt_attempts);
        self.cleanup_scheduled |= in_doubt_attempts > 0;
        let writer_intent = std::mem::take(&mut self.writer_intent);
        let Ended { wake, not_before } = ended;
        if !done {
            self.release = Release::InProgress;
        }
        let full = writer_intent || mode != Mode::Exclusive;
        Some(Cleanup { full, wake, not_before, granted: self.granted, in_doubt_attempts })
    }
}
