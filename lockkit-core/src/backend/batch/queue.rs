//! The requests that wait for a batch, and the rules for forming one.

use std::collections::VecDeque;

use tokio::sync::oneshot::{self, Receiver, Sender};

use super::{Batch, BatchKind, Message};
use crate::backend::Deadline;

pub(super) struct Member<S: Batch> {
    pub(super) kind: BatchKind,
    /// A collision only makes a request go individually. `None` if the key may repeat.
    pub(super) key_hash: Option<u64>,
    pub(super) item: S::Item,
    pub(super) deadline: Deadline,
    pub(super) reply: Sender<Message<S>>,
}

/// The channel that wakes a new leader, and the one that will deliver its result.
type Appointment<S> = (Sender<Message<S>>, Receiver<Message<S>>);

pub(super) struct Queue<S: Batch> {
    members: VecDeque<Member<S>>,
    /// Whether the first member has been appointed to form the next batch.
    has_leader: bool,
    in_flight: usize,
    /// Whether a member has become slow, so that the queue must not wait for the batches in flight.
    is_overdue: bool,
}

impl<S: Batch> Default for Queue<S> {
    fn default() -> Self {
        Self { members: VecDeque::new(), has_leader: false, in_flight: 0, is_overdue: false }
    }
}

impl<S: Batch> Queue<S> {
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn push(&mut self, member: Member<S>) {
        self.members.push_back(member);
    }

    pub(super) fn mark_overdue(&mut self) {
        self.is_overdue = true;
    }

    /// Makes the first member the leader, if there is none and another batch may be sent.
    pub(super) fn appoint_leader(&mut self) -> Option<Appointment<S>> {
        if self.has_leader || (self.in_flight >= S::MAX_IN_FLIGHT && !self.is_overdue) {
            return None;
        }
        while self.members.front()?.reply.is_closed() {
            self.members.pop_front();
        }
        let (reply, next) = oneshot::channel();
        let leader = std::mem::replace(&mut self.members.front_mut()?.reply, reply);
        self.has_leader = true;
        Some((leader, next))
    }

    /// Called if the leader is cancelled before it has formed its batch.
    pub(super) fn resign(&mut self) {
        self.members.pop_front();
        self.has_leader = false;
    }

    /// Removes the members that have the leader's kind. Returns the batch, and the members that
    /// repeat one of its keys. Cancelled members are never sent.
    pub(super) fn take_batch(&mut self) -> (Vec<Member<S>>, Vec<Member<S>>) {
        let kind = self.members.front().map(|leader| leader.kind);
        let capacity = self.members.len().min(S::MAX_LEN);
        let mut batch = Vec::with_capacity(capacity);
        let mut keys = Vec::with_capacity(capacity);
        let mut duplicates = Vec::new();
        let mut others = Vec::new();
        // The limit on `others` keeps the cost independent of the length of the queue.
        while batch.len() < S::MAX_LEN
            && others.len() < S::MAX_LEN
            && let Some(member) = self.members.pop_front()
        {
            if member.reply.is_closed() {
                continue;
            }
            if Some(member.kind) != kind {
                others.push(member);
            } else if member.key_hash.is_some_and(|key| keys.contains(&key)) {
                duplicates.push(member);
            } else {
                keys.extend(member.key_hash);
                batch.push(member);
            }
        }
        for member in others.into_iter().rev() {
            self.members.push_front(member);
        }
        self.has_leader = false;
        self.in_flight += 1;
        self.is_overdue &= !self.members.is_empty();
        (batch, duplicates)
    }

    pub(super) fn finish_batch(&mut self) {
        self.in_flight -= 1;
    }
}
