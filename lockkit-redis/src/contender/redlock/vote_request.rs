//! Obtains the vote of one instance.
//!
//! An attempt that arrives before the client's own release is refused. The other instances can
//! still form a quorum, but no renewal adds the missing copy, so one failure would lose the lock.
//! An attempt therefore follows the client's releases of its key. It waits for them on each instance
//! separately, so that a slow instance does not delay the round.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Deadline, Key, Mode};
use tokio::sync::watch;
use tokio::time::sleep;

use super::instance::Instance;
use super::own_releases::OwnReleases;
use super::state::{QuorumState, RoundId};
use super::votes::Vote;
use crate::client::request::{Request, Response};
use crate::error::{BackendError, BackendErrorExt, Code};
use crate::format::reply::{self, AcquireReply};

/// How many round trips an overtaken release may take: its first copy, and a repeat if the server
/// has not cached the script.
const RELEASE_ROUND_TRIPS: u32 = 2;

/// An acquire attempt or a resume, for all instances.
pub(super) struct VoteRequest {
    pub(super) state: Arc<QuorumState>,
    pub(super) own_releases: Arc<OwnReleases>,
    pub(super) round: RoundId,
    pub(super) request: Request,
    pub(super) key: Key,
    pub(super) mode: Mode,
    pub(super) ttl: Duration,
    pub(super) deadline: Deadline,
    /// Closes when the round is over. An instance then has one more `op_timeout`.
    pub(super) in_progress: watch::Receiver<()>,
}

impl VoteRequest {
    /// Sends the request in the background, and records the votes. `targets` are the instances on
    /// which the round has started. Must be called in the context of the background runtime.
    pub(super) fn spawn(self, instances: &[Arc<Instance>], targets: &[usize]) {
        let with_task = |instance: &Arc<Instance>| {
            (Arc::clone(instance), instance.track_task(), targets.contains(&instance.index))
        };
        let instances: Vec<_> = instances.iter().map(with_task).collect();
        let request = Arc::new(self);
        // The background runtime starts all tasks before it reads a response. If the caller's thread
        // spawned them, one instance could refuse before a release began, and the others grant after it.
        tokio::spawn(async move {
            for (instance, task, has_started) in instances {
                let request = Arc::clone(&request);
                tokio::spawn(async move {
                    if has_started || request.join_round(&instance).await {
                        request.record_vote(&instance).await;
                    }
                    drop(task);
                });
            }
        });
    }

    /// Starts the round on an instance that it has skipped, once that has acknowledged this claim's
    /// earlier requests. Returns whether it did.
    async fn join_round(&self, instance: &Instance) -> bool {
        let index = instance.index;
        let is_over = |state: &QuorumState| {
            (!state.is_wanted(self.round) || state.is_settled_on(|other| other == index))
                .then_some(())
        };
        let _ = self.state.wait_for(self.deadline.op_timeout(), is_over).await;
        !instance.pending_releases.is_failing() && self.state.join_round(index, self.round)
    }

    async fn record_vote(&self, instance: &Arc<Instance>) {
        let vote = self.vote(instance).await;
        if let Some(cleanup) = self.state.on_vote(instance.index, self.round, vote) {
            let deadline = Deadline::new(self.ttl, self.deadline.op_timeout());
            instance.schedule_release(&self.state, cleanup, self.ttl, deadline);
        }
    }

    async fn vote(&self, instance: &Instance) -> Vote {
        let index = instance.index;
        // Both requests use one connection, so the attempt need not wait for the release's response.
        // The releases for a failing instance are postponed until a request succeeds.
        let earlier = self.own_releases.before(&self.state, index);
        if !earlier.is_empty() && !instance.pending_releases.is_failing() {
            let is_sent = |other: &QuorumState| !other.has_unsent_release(index);
            self.wait_for_all(&earlier, self.deadline.short_delay(), is_sent).await;
            if !self.state.is_wanted(self.round) {
                return Vote::skipped();
            }
        }
        drop(earlier);

        let sent = BootInstant::now();
        let vote = self.send(instance, self.deadline).await;
        let Vote::Busy { holder: Some(holder), .. } = &vote else { return vote };

        // A release is still behind if it began after the attempt, or had to be repeated.
        let earlier = self.own_releases.before(&self.state, index);
        if !earlier.iter().any(|other| holder.token == Some(other.token)) {
            return vote;
        }
        // Another instance has refused before that release began, and gets no repeat. The round
        // must then fail, so that the next one reaches all instances.
        let names_holder = |vote: &Vote| match vote {
            Vote::Busy { holder: Some(other), .. } => other.token == holder.token,
            _ => false,
        };
        if self.state.votes().iter().flatten().any(names_holder) {
            return vote;
        }
        let round_trip = BootInstant::now().since(sent);
        let limit = self.deadline.short_delay().max(round_trip * RELEASE_ROUND_TRIPS);
        if self.wait_for_all(&earlier, limit, |other| !other.is_releasing_on(index)).await {
            return Box::pin(self.send(instance, self.deadline.restarted())).await;
        }
        vote
    }

    /// Returns whether all `others` satisfy `is_done` within `limit`, while the vote is still wanted.
    async fn wait_for_all(
        &self,
        others: &[Arc<QuorumState>],
        limit: Duration,
        is_done: impl Fn(&QuorumState) -> bool,
    ) -> bool {
        let all_done = async {
            for other in others {
                other.until(|other| is_done(other).then_some(())).await;
            }
        };
        let is_unwanted = |state: &QuorumState| (!state.is_wanted(self.round)).then_some(());
        tokio::select! {
            biased;
            () = all_done => self.state.is_wanted(self.round),
            _ = self.state.wait_for(limit, is_unwanted) => false,
        }
    }

    async fn send(&self, instance: &Instance, deadline: Deadline) -> Vote {
        let request = async {
            let result = instance.request_vote(&self.request, deadline).await;
            // `lockkit-core` retries only if a majority fails, but every vote may be needed.
            if result.as_ref().is_err_and(|error| error.code == Some(Code::StaleConnection))
                && self.state.is_wanted(self.round)
            {
                self.state.add_in_doubt_attempt(instance.index);
                return Box::pin(instance.request_vote(&self.request, deadline)).await;
            }
            result
        };
        let is_unwanted = async {
            let _ = self.in_progress.clone().changed().await;
            sleep(deadline.op_timeout()).await;
        };
        let result = tokio::select! {
            biased;
            result = request => result,
            () = is_unwanted => {
                instance.record_silence();
                let error = BackendError::unknown("the Redis server did not respond");
                Err(error.with_address(instance.address()))
            }
        };
        result.map_or_else(Vote::Failed, |response| self.parse(instance, response))
    }

    fn parse(&self, instance: &Instance, response: Response) -> Vote {
        if response.sent_twice {
            self.state.add_in_doubt_attempt(instance.index);
        }
        match reply::acquire(&self.key, self.mode, &response.first()) {
            Ok(AcquireReply::Granted { .. }) => Vote::Granted,
            Ok(AcquireReply::Busy { holder, free_in }) => Vote::Busy { holder, free_in },
            // The reply is malformed, so the claim may have been granted.
            Err(error) if error.is_retryable() => Vote::Failed(
                BackendError::from_error(&error, Outcome::Unknown).with_address(instance.address()),
            ),
            Err(error) => Vote::Incompatible(BackendError::from_error(&error, Outcome::Rejected)),
        }
    }
}
