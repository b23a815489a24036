//! The order of a lock's claims, and which node each waiter waits for.

use lockkit_core::Mode;

use super::names::{self, ParsedName};

/// The maximum number of waiters for a permit that watch the holders. It bounds the listings that a
/// release causes, and also how many waiters can acquire in two round trips.
const MAX_FRONT_WAITERS: usize = 32;

/// A child of the lock node that represents a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueNode {
    pub(crate) name: String,
    pub(crate) parsed: ParsedName,
}

/// The claims of one lock, oldest first.
#[derive(Debug, Default)]
pub(crate) struct WaitQueue(Vec<QueueNode>);

/// The node or nodes that block a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Predecessor {
    /// The claim holds the lock.
    None,
    /// The claim waits until this node is deleted or modified.
    Node(String),
    /// The claim is among the first waiters for a permit, so it counts the releases of all holders.
    AnyHolder,
    /// The claim is further back. It cannot acquire a permit before this waiter has acquired one, and
    /// rewritten its node, or has left the queue.
    Waiter(String),
}

/// Parses the children of a lock node, skipping those that are not claims. Does not sort them.
pub(crate) fn parse_claims(children: Vec<String>) -> Vec<QueueNode> {
    let node = |name: String| names::parse(&name).map(|parsed| QueueNode { name, parsed });
    children.into_iter().filter_map(node).collect()
}

/// Whether sequence numbers give the order of `claims`. After the counter reaches 2^31 - 1, servers
/// repeat that number, continue with negative numbers, or both.
pub(crate) fn has_valid_sequences(claims: &[QueueNode]) -> bool {
    claims.iter().all(|node| (0..i32::MAX).contains(&node.parsed.sequence))
}

impl WaitQueue {
    pub(crate) fn by_sequence(mut claims: Vec<QueueNode>) -> Self {
        claims.sort_unstable_by_key(|node| node.parsed.sequence);
        Self(claims)
    }

    /// Sorts claims by the `czxid` paired with each: the id of the transaction that created the
    /// node.
    pub(crate) fn by_czxid(mut claims: Vec<(i64, QueueNode)>) -> Self {
        claims.sort_unstable_by_key(|(czxid, _)| *czxid);
        Self(claims.into_iter().map(|(_, node)| node).collect())
    }

    pub(crate) fn head(&self) -> Option<&QueueNode> {
        self.0.first()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|node| node.name == name)
    }

    /// Returns the predecessor of the claim at `index`.
    pub(crate) fn predecessor(&self, index: usize) -> Predecessor {
        let Some(own) = self.0.get(index) else { return Predecessor::None };
        let before = &self.0[..index];
        let last_matching = |blocks: fn(Mode) -> bool| {
            before.iter().rev().find(|node| blocks(node.parsed.mode)).map(|node| node.name.clone())
        };
        let node = match own.parsed.mode {
            Mode::Shared => last_matching(|mode| mode != Mode::Shared),
            Mode::Permit { limit } => {
                // A claim with an incompatible mode will be rejected. Wait until its node is gone.
                let incompatible = last_matching(|mode| !matches!(mode, Mode::Permit { .. }));
                let limit = usize::try_from(limit.get()).unwrap_or(usize::MAX);
                if incompatible.is_none() && index >= limit {
                    // Each grant brings one more waiter to the front, so that all permits can pass
                    // on at once. Watching the previous node would pass them on one by one.
                    let watched = index - limit.min(MAX_FRONT_WAITERS);
                    if watched < limit {
                        return Predecessor::AnyHolder;
                    }
                    return Predecessor::Waiter(before[watched].name.clone());
                }
                incompatible
            }
            _ => last_matching(|_| true),
        };
        node.map_or(Predecessor::None, Predecessor::Node)
    }

    /// Whether the node `name` is in the queue and does not hold the lock.
    pub(crate) fn is_waiting(&self, name: &str) -> bool {
        self.position(name).is_some_and(|index| self.predecessor(index) != Predecessor::None)
    }

    /// The claims at the front of the queue that hold the lock.
    pub(crate) fn holders(&self) -> &[QueueNode] {
        let holds = |index: &usize| self.predecessor(*index) == Predecessor::None;
        &self.0[..(0..self.0.len()).take_while(holds).count()]
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    const EXCLUSIVE: &str = "lock";
    const SHARED: &str = "read-lock";
    const PERMIT: &str = "permit-2-lock";

    fn queue(kinds: &[&str]) -> WaitQueue {
        let name = |(n, kind): (usize, &&str)| format!("_c_x-{kind}-{n:010}");
        WaitQueue::by_sequence(parse_claims(kinds.iter().enumerate().map(name).rev().collect()))
    }

    /// The index of each claim's predecessor, with `usize::MAX` for [`Predecessor::AnyHolder`].
    fn predecessors(kinds: &[&str]) -> Vec<Option<usize>> {
        let queue = queue(kinds);
        let predecessor_index = |index| match queue.predecessor(index) {
            Predecessor::None => None,
            Predecessor::AnyHolder => Some(usize::MAX),
            Predecessor::Node(name) | Predecessor::Waiter(name) => queue.position(&name),
        };
        (0..queue.len()).map(predecessor_index).collect()
    }

    #[test]
    fn each_waiter_has_one_predecessor() {
        assert_eq!(predecessors(&[EXCLUSIVE, EXCLUSIVE, EXCLUSIVE]), [None, Some(0), Some(1)]);
        assert_eq!(
            predecessors(&[SHARED, SHARED, EXCLUSIVE, SHARED, SHARED, EXCLUSIVE]),
            [None, None, Some(1), Some(2), Some(2), Some(4)]
        );
        assert_eq!(
            predecessors(&[PERMIT; 6]),
            [None, None, Some(usize::MAX), Some(usize::MAX), Some(2), Some(3)]
        );
        assert_eq!(predecessors(&[PERMIT, EXCLUSIVE, PERMIT]), [None, Some(0), Some(1)]);
    }

    #[test]
    fn few_waiters_watch_the_holders_of_a_large_semaphore() {
        let predecessors = predecessors(&["permit-100-lock"; 300]);
        let front = predecessors.iter().filter(|each| **each == Some(usize::MAX)).count();
        assert_eq!(front, MAX_FRONT_WAITERS);
        assert_eq!(predecessors[100 + MAX_FRONT_WAITERS], Some(100));
    }

    #[test]
    fn holders_are_at_the_front() {
        for (kinds, holders) in [
            (&[][..], 0),
            (&[EXCLUSIVE, EXCLUSIVE], 1),
            (&[SHARED, SHARED, EXCLUSIVE, SHARED], 2),
            (&[PERMIT, PERMIT, PERMIT], 2),
            (&[EXCLUSIVE, SHARED], 1),
        ] {
            assert_eq!(queue(kinds).holders().len(), holders, "{kinds:?}");
        }
    }

    #[test]
    fn order_ignores_the_name_prefix() {
        let children = ["_c_ff-lock-0000000001", "_c_00-lock-0000000002", "config-1"];
        let queue = WaitQueue::by_sequence(parse_claims(children.map(str::to_owned).to_vec()));
        assert_eq!((queue.len(), queue.position(children[0])), (2, Some(0)));
        assert_eq!(queue.predecessor(1), Predecessor::Node(children[0].to_owned()));
    }

    #[test]
    fn detects_sequence_overflow() {
        let is_valid = |sequence: i32| {
            has_valid_sequences(&parse_claims(vec![format!("lock-{sequence:010}")]))
        };
        assert!(is_valid(0) && is_valid(i32::MAX - 1));
        assert!(!is_valid(i32::MAX) && !is_valid(i32::MIN) && !is_valid(-1));
        let permit = Mode::Permit { limit: NonZeroU32::new(2).unwrap() };
        assert_eq!(
            parse_claims(vec!["a-permit-2-lock--000000001".to_owned()])[0].parsed.mode,
            permit
        );
    }
}
