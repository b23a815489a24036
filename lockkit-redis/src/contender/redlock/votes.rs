//! Evaluates the votes of one round. This module performs no I/O.

use std::time::Duration;

use lockkit_core::{Holder, Mode, Token};

use super::fan_out::most_frequent;
use crate::error::BackendError;

/// One instance's response to an acquire attempt or a resume. An instance that has no claim to
/// resume votes [`Busy`](Self::Busy).
#[derive(Debug, Clone)]
pub(super) enum Vote {
    Granted,
    Busy {
        holder: Option<Holder>,
        /// The time until the key is expected to be free on this instance, if known.
        free_in: Option<Duration>,
    },
    /// The key is held in an incompatible mode or is not a lock, so retrying does not help.
    Incompatible(BackendError),
    /// The request failed or was skipped.
    Failed(BackendError),
}

impl Vote {
    pub(super) fn skipped() -> Self {
        let message = "skipped, because an earlier request is still unacknowledged";
        Self::Failed(BackendError::not_sent(message))
    }
}

/// The votes of one round, by instance. `None` marks a pending response.
#[derive(Debug)]
pub(super) struct Votes {
    all: Vec<Option<Vote>>,
    majority: usize,
}

impl Votes {
    pub(super) fn new(all: Vec<Option<Vote>>, majority: usize) -> Self {
        Self { all, majority }
    }

    fn count(&self, predicate: impl Fn(&Vote) -> bool) -> usize {
        self.all.iter().flatten().filter(|vote| predicate(vote)).count()
    }

    fn granted(&self) -> usize {
        self.count(|vote| matches!(vote, Vote::Granted))
    }

    /// Whether a quorum is impossible if `count` instances do not grant the claim.
    fn prevents_quorum(&self, count: usize) -> bool {
        count > self.all.len() - self.majority
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.granted() >= self.majority
    }

    /// Whether the key is busy beyond doubt: one holder has a majority, or a waiting writer's intent
    /// marker has refused a reader that has no quorum.
    pub(super) fn is_busy(&self) -> bool {
        let has_intent = self.count(|vote| matches!(vote, Vote::Busy { holder: None, .. })) > 0;
        let refused = self.prevents_quorum(self.count(|vote| !matches!(vote, Vote::Granted)));
        self.leader().is_some_and(|(_, count)| count >= self.majority) || (has_intent && refused)
    }

    /// Whether the round has a result: a quorum, a busy key or an error.
    pub(super) fn is_decided(&self) -> bool {
        self.has_quorum()
            || self.is_busy()
            || self.prevents_quorum(self.count(|vote| matches!(vote, Vote::Failed(_))))
            || self.incompatibility().is_some()
    }

    /// Whether pending responses can neither decide the round nor make its failure permanent.
    pub(super) fn is_conclusive(&self) -> bool {
        let permanent = self.count(|vote| matches!(vote, Vote::Failed(e) if !e.is_retryable()));
        let pending = self.all.iter().filter(|vote| vote.is_none()).count();
        let may_become_permanent = permanent > 0
            && !self.prevents_quorum(permanent)
            && self.prevents_quorum(permanent + pending);
        pending == 0 || (self.is_decided() && !may_become_permanent)
    }

    /// Whether the busy instances alone prevent a quorum.
    pub(super) fn is_refused(&self) -> bool {
        self.prevents_quorum(self.count(|vote| matches!(vote, Vote::Busy { .. })))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.all.iter().all(Option::is_some)
    }

    pub(super) fn majority_responded(&self) -> bool {
        self.count(|vote| !matches!(vote, Vote::Failed(_))) >= self.majority
    }

    /// Whether the response of the instance at `index` is outstanding.
    pub(super) fn is_pending(&self, index: usize) -> bool {
        matches!(self.all.get(index), Some(None))
    }

    /// Whether the instance at `index` has voted.
    pub(super) fn has_response(&self, index: usize) -> bool {
        !matches!(self.all.get(index), None | Some(None | Some(Vote::Failed(_))))
    }

    /// Records `error` for every instance that has not responded.
    pub(super) fn fail_missing(&mut self, error: &BackendError) {
        for vote in &mut self.all {
            vote.get_or_insert_with(|| Vote::Failed(error.clone()));
        }
    }

    /// The errors of the failed instances.
    pub(super) fn errors(&self) -> Vec<(usize, BackendError)> {
        self.all.iter().enumerate().filter_map(failure).collect()
    }

    /// The errors of the failed instances, if these alone prevent a quorum.
    pub(super) fn failed(&self) -> Option<Vec<(usize, BackendError)>> {
        let failed = self.errors();
        self.prevents_quorum(failed.len()).then_some(failed)
    }

    /// The error of the [`Vote::Incompatible`] votes, if these alone prevent a quorum.
    pub(super) fn incompatibility(&self) -> Option<BackendError> {
        let mut errors = self.all.iter().flatten().filter_map(|vote| match vote {
            Vote::Incompatible(error) => Some(error),
            _ => None,
        });
        let first = errors.next()?;
        self.prevents_quorum(1 + errors.count()).then(|| first.clone())
    }

    fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.all.iter().flatten().filter_map(|vote| match vote {
            Vote::Busy { holder, .. } => holder.as_ref(),
            _ => None,
        })
    }

    /// The holder that the busy instances report most often.
    pub(super) fn holder(&self) -> Option<Holder> {
        // On a tie, prefer a holder whose claim token is known.
        let known = self.holders().filter(|holder| holder.token.is_some());
        let known = most_frequent(known.map(identity));
        let all = most_frequent(self.holders().map(identity));
        let (identity, _) = known.filter(|(_, n)| all.is_none_or(|(_, m)| *n >= m)).or(all)?;
        let mut holder = self.holders().find(|holder| identity == self::identity(holder))?.clone();
        // Each instance computes its own fencing token, so none is valid for the quorum.
        holder.fence = None;
        Some(holder)
    }

    /// The time until a majority of the instances is free, assuming no renewals.
    pub(super) fn free_in(&self) -> Option<Duration> {
        let mut free: Vec<_> = self
            .all
            .iter()
            .flatten()
            .filter_map(|vote| match vote {
                Vote::Busy { free_in, .. } => *free_in,
                _ => None,
            })
            .collect();
        free.sort_unstable();
        free.get(self.majority.saturating_sub(self.granted() + 1)).copied()
    }

    /// The rival with the most votes, and their number.
    fn leader(&self) -> Option<(Identity, usize)> {
        most_frequent(self.holders().map(identity))
    }

    /// The rival that would have a majority with the instances that have not voted, and the
    /// instances that report it. It either holds the key or is about to roll back its votes.
    pub(super) fn possible_holder(&self) -> Option<(Identity, Vec<usize>)> {
        let (leader, count) = self.leader()?;
        let indices = 0..self.all.len();
        let unknown = indices.clone().filter(|index| !self.has_response(*index)).count();
        let reports_leader = |index: &usize| match &self.all[*index] {
            Some(Vote::Busy { holder: Some(holder), .. }) => identity(holder) == leader,
            _ => false,
        };
        (count + unknown >= self.majority)
            .then(|| (leader, indices.filter(reports_leader).collect()))
    }
}

fn failure((index, vote): (usize, &Option<Vote>)) -> Option<(usize, BackendError)> {
    match vote {
        Some(Vote::Failed(error)) => Some((index, error.clone())),
        _ => None,
    }
}

/// `(is shared, claim token)`, for comparing holders across instances.
pub(crate) type Identity = (bool, Option<Token>);

/// All readers compare equal, because they hold the lock together and each instance may report a
/// different reader.
pub(crate) fn identity(holder: &Holder) -> Identity {
    if holder.mode == Mode::Shared { (true, None) } else { (false, holder.token) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn busy(token: Token, free_in: u64) -> Vote {
        let mut holder = Holder::new(Mode::Exclusive);
        holder.token = Some(token);
        Vote::Busy { holder: Some(holder), free_in: Some(Duration::from_millis(free_in)) }
    }

    fn failed() -> Vote {
        Vote::Failed(BackendError::not_sent("dead"))
    }

    fn votes(all: impl IntoIterator<Item = Option<Vote>>) -> Votes {
        let all: Vec<_> = all.into_iter().collect();
        let majority = all.len() / 2 + 1;
        Votes::new(all, majority)
    }

    #[test]
    fn only_a_majority_or_an_intent_marker_is_busy_beyond_doubt() {
        let a = Token::new();
        let b = Token::new();
        let held_by = |token| Some(busy(token, 1));
        let intent = || Some(Vote::Busy { holder: None, free_in: None });
        assert!(votes([held_by(a), held_by(a), None]).is_busy());
        assert!(votes([intent(), held_by(a), None]).is_busy());
        assert!(!votes([intent(), Some(Vote::Granted), None]).is_decided());
        assert!(!votes([held_by(a), held_by(b), None]).is_decided());
        assert!(!votes([held_by(a), Some(failed()), Some(Vote::Granted)]).is_decided());
        assert!(!votes([held_by(a), held_by(a), None, None]).is_decided());
    }

    #[test]
    fn a_possible_holder_needs_a_majority_with_the_failed_instances() {
        let a = Token::new();
        let b = Token::new();
        let held_by = |token| Some(busy(token, 1));
        assert_eq!(votes([held_by(a), held_by(b), Some(Vote::Granted)]).possible_holder(), None);
        let one_down = votes([Some(Vote::Granted), held_by(a), Some(failed())]);
        assert_eq!(one_down.possible_holder(), Some(((false, Some(a)), vec![1])));
    }

    #[test]
    fn failures_do_not_count_as_refusals() {
        let absent = || Some(Vote::Busy { holder: None, free_in: None });
        assert!(votes([absent(), absent(), None]).is_refused());
        assert!(!votes([absent(), Some(failed()), Some(Vote::Granted)]).is_refused());
    }

    #[test]
    fn free_in_is_the_time_until_a_majority_is_free() {
        let a = Token::new();
        let b = Token::new();
        let free = votes([Some(busy(a, 30)), Some(busy(a, 10)), Some(busy(b, 20))]).free_in();
        assert_eq!(free, Some(Duration::from_millis(20)));
        let free = votes([Some(Vote::Granted), Some(busy(a, 10)), Some(busy(a, 20))]).free_in();
        assert_eq!(free, Some(Duration::from_millis(10)));
        assert_eq!(votes([Some(busy(a, 30)), Some(failed()), None]).free_in(), None);
    }

    proptest! {
        #[test]
        fn a_decided_round_never_changes(kinds in prop::collection::vec(0..4_u8, 3..10)) {
            let token = Token::new();
            let vote = |kind: &u8| match kind {
                0 => None,
                1 => Some(Vote::Granted),
                2 => Some(busy(token, 1)),
                _ => Some(failed()),
            };
            let now = votes(kinds.iter().map(vote));
            let all = |kind: u8| votes(kinds.iter().map(|k| vote(if *k == 0 { &kind } else { k })));
            let best = all(1);
            let worst = all(2);
            prop_assert!(best.is_conclusive() && worst.is_conclusive());
            if now.is_decided() {
                prop_assert_eq!(now.has_quorum(), best.has_quorum());
                prop_assert_eq!(now.has_quorum(), worst.has_quorum());
            }
        }
    }
}
