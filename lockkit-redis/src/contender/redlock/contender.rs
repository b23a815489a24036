//! The operations of one Redlock claim.
//!
//! A split vote is retried up to `MAX_SPLIT_RETRIES` times, and then fails with `Unavailable`. One
//! of the competing callers therefore gets the key or an error, unless a vote arrives too late to
//! be rolled back. A crashed client's vote counts as a holder until it expires, if the failed
//! instances could complete its majority.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::ErrorClass;
use lockkit_core::{
    AdminOps, Attempt, BootInstant, Claim, ClaimOps, Deadline, Error, Lease, Mode, Released,
    Renewal, Result, Resumption, Stage, Token, Wake, Watched,
};
use tokio::sync::watch;
use tokio::time::sleep;

use super::cleanup::{Cleanup, Ended};
use super::fan_out::FanOut;
use super::pending_releases::{PendingRelease, PendingReleases};
use super::state::QuorumState;
use super::vote_request::VoteRequest;
use super::votes::{Votes, identity};
use super::{RedlockBackend, with_causes};
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::config::options::Layout;
use crate::error::BackendError;
use crate::format::redisson::Redisson;
use crate::format::reply;
use crate::format::scripts::{self, AcquireArgs};
use crate::format::value::millis;
use crate::notify::Subscription;

pub(crate) struct RedlockContender {
    backend: Arc<RedlockBackend>,
    claim: Claim,
    state: Arc<QuorumState>,
    subscription: Option<Subscription>,
    /// Whether the last attempt was a `try_acquire` that did not reach a decision.
    try_failed: bool,
}

/// The result of sending an acquire attempt to all instances.
struct Round {
    /// The time before the first request, from which the lease is counted.
    sent: BootInstant,
    /// How long a majority took to respond.
    round_trip: Duration,
    votes: Votes,
}

/// How many times an acquire attempt is retried when competing clients split the votes.
const MAX_SPLIT_RETRIES: u32 = 6;

/// The minimum range of the random delay that desynchronizes clients after a split vote. The range
/// is at least two round trips, because a shorter head start wins no distant instance, and doubles
/// with each retry.
const MIN_SPLIT_DELAY_RANGE: Duration = Duration::from_millis(4);

/// How many round trips a rollback may take: a late vote, its release, and a repeat of that release
/// if the server has not cached the script.
const ROLLBACK_ROUND_TRIPS: u32 = 3;

const MINORITY_WAIT_BOUNDS: (Duration, Duration) =
    (Duration::from_millis(75), Duration::from_millis(500));

impl RedlockContender {
    pub(crate) fn new(backend: Arc<RedlockBackend>, claim: Claim) -> Self {
        let state = new_state(&backend, &claim, claim.token);
        Self { backend, claim, state, subscription: None, try_failed: false }
    }

    /// How long a round of voting waits for a slow minority of the instances. This is much less
    /// than the TTL, so that most of the lease remains if a slow vote completes the quorum. Until a
    /// majority has responded, the full request timeout applies instead.
    fn minority_wait(&self) -> Duration {
        (self.claim.ttl / 8).clamp(MINORITY_WAIT_BOUNDS.0, MINORITY_WAIT_BOUNDS.1)
    }

    /// Sends an acquire attempt to all instances and collects votes until the round is decided or
    /// time runs out. Remaining requests continue in the background, and their grants are released
    /// unless the claim is held.
    async fn round(&self, stage: Stage, deadline: Deadline) -> Round {
        let sent = BootInstant::now();
        let in_progress = watch::Sender::new(());
        let request = self.acquire_request(stage);
        let mut awaited = self.request_votes(request, stage == Stage::Wait, deadline, &in_progress);
        awaited.retain(|index| !self.backend.instances[*index].is_down());
        let majority = self.backend.majority();
        let votes = |state: &QuorumState| Votes::new(state.votes(), majority);
        let responded = |votes: &Votes| votes.is_decided() || votes.majority_responded();
        // If one instance works and another has failed, a new round beats waiting for the rest.
        let is_worth_repeating = |votes: &Votes| {
            let mut instances = 0..self.backend.instances.len();
            !votes.errors().is_empty() && instances.any(|index| votes.has_response(index))
        };
        let _ = self
            .state
            .wait_for(deadline.op_timeout(), |s| responded(&votes(s)).then_some(()))
            .await;
        let is_over = |votes: &Votes| responded(votes) || is_worth_repeating(votes);
        let _ =
            self.state.wait_for(deadline.remaining(), |s| is_over(&votes(s)).then_some(())).await;
        let round_trip = BootInstant::now().since(sent);
        // Leave time to find out whether an undecided round has met a holder.
        let limit = self.minority_wait().min(deadline.op_timeout() - deadline.short_delay());
        let limit = limit.saturating_sub(round_trip).max(round_trip / 8).min(deadline.remaining());
        let enough = |votes: &Votes| {
            votes.is_conclusive() || !awaited.iter().any(|index| votes.is_pending(*index))
        };
        let received = self.state.wait_for(limit, |state| Some(votes(state)).filter(enough)).await;
        let mut votes = received.unwrap_or_else(|| votes(&self.state));
        if !votes.is_decided() {
            votes.fail_missing(&BackendError::unknown(format!(
                "acquire request timed out after {:.1?}: the Redis server did not respond",
                BootInstant::now().since(sent)
            )));
        }
        Round { sent, round_trip, votes }
    }

    /// Waits for the requests of a failed round, because the next round skips instances that have
    /// not acknowledged them. Returns whether all instances that voted have done so.
    async fn wait_for_rollback(&self, round: &Round, deadline: Deadline) -> bool {
        let spare = || deadline.remaining() / 2;
        let limit = (round.round_trip * ROLLBACK_ROUND_TRIPS).min(spare());
        let _ = self.state.wait_for(limit, |state| state.is_settled().then_some(())).await;
        // On a fast network, scheduling delays can exceed a few round trips.
        let rolled_back = |state: &QuorumState| {
            state.is_settled_on(|index| round.votes.has_response(index)).then_some(())
        };
        self.state.wait_for(self.minority_wait().min(spare()), rolled_back).await.is_some()
    }

    /// Whether the possible holder of an undecided round still has its votes. Call this only after
    /// the rollback: of several callers that split a vote, the last one to check then finds none of
    /// the others, so they cannot all report a busy key.
    async fn rival_remains(&self, votes: &Votes, deadline: Deadline) -> bool {
        let Some((rival, indices)) = votes.possible_holder() else { return false };
        let deadline = deadline.at_most(self.backend.core.silence_limit());
        let instances: Vec<_> =
            indices.into_iter().map(|index| Arc::clone(&self.backend.instances[index])).collect();
        let request = Request::script(&scripts::INSPECT, &self.state.keys, Vec::new());
        let mut results = FanOut::call(&instances, &request, deadline);
        while let Some((_, result)) = results.next().await {
            let holder = result.ok().and_then(|response| reply::inspect(&response.first()).ok()?);
            if holder.is_none_or(|holder| identity(&holder) != rival) {
                return false;
            }
        }
        true
    }

    /// Sends a resume to all instances, and collects votes until they show whether the claim is on a
    /// majority. Unlike [`round`](Self::round), this must distinguish refusals from failures.
    async fn resume_round(&self, from: Token, deadline: Deadline) -> Votes {
        let args = scripts::resume_args(&self.state.keys, from, self.state.token, &self.claim);
        let request = Request::script(&scripts::RESUME, &self.state.keys, args);
        let in_progress = watch::Sender::new(());
        let timeout = deadline.remaining();
        self.request_votes(request, false, deadline, &in_progress);
        let votes = |state: &QuorumState| Votes::new(state.votes(), self.backend.majority());
        let is_final = |v: &Votes| v.has_quorum() || v.is_refused() || v.is_complete();
        let _ = self.state.wait_for(timeout, |state| Some(votes(state)).filter(is_final)).await;
        let mut votes = votes(&self.state);
        votes.fail_missing(&BackendError::unknown(format!(
            "resume request timed out after {timeout:.1?}: the Redis server did not respond"
        )));
        votes
    }

    fn acquire_request(&self, stage: Stage) -> Request {
        let keys = &self.state.keys;
        let label = self.claim.label.as_deref().unwrap_or_default();
        let args = AcquireArgs {
            token: self.state.token,
            mode: self.claim.mode,
            ttl: self.claim.ttl,
            waits: stage == Stage::Wait,
            fair: false,
            layout: Layout::String,
            owner: "",
            label,
        };
        Request::script(&scripts::ACQUIRE, keys, args.encode(keys))
    }

    /// Starts a round in the background. Returns the instances that it does not skip.
    fn request_votes(
        &self,
        request: Request,
        waits: bool,
        deadline: Deadline,
        in_progress: &watch::Sender<()>,
    ) -> Vec<usize> {
        let (round, targets) = self.state.start_round(waits);
        let request = VoteRequest {
            state: Arc::clone(&self.state),
            own_releases: Arc::clone(&self.backend.own_releases),
            round,
            request,
            key: self.claim.key.clone(),
            mode: self.claim.mode,
            ttl: self.claim.ttl,
            deadline,
            in_progress: in_progress.subscribe(),
        };
        // Contenders are polled in the context of the background runtime.
        request.spawn(&self.backend.instances, &targets);
        targets
    }

    /// Releases the partial grants of a round that reached no quorum.
    fn fail_round(&self, is_final: bool) {
        self.schedule_releases(self.state.fail_round(is_final));
    }

    fn schedule_releases(&self, cleanups: Vec<(usize, Cleanup)>) {
        self.backend.own_releases.add(&self.state);
        for (index, cleanup) in cleanups {
            self.backend.instances[index].schedule_release(
                &self.state,
                cleanup,
                self.claim.ttl,
                Deadline::for_claim(&self.claim, self.claim.ttl),
            );
        }
    }

    /// Starts with fresh state after a release. Also generates a new claim token if a request with
    /// the old token can still reach an instance.
    fn reset_state_if_needed(&mut self) {
        let ended = self.state.has_ended();
        if !ended && !self.state.needs_new_token() {
            return;
        }
        let mut token = self.claim.token;
        if !ended || !self.state.is_clean() {
            token = Token::new();
            self.end(false);
        }
        self.state = new_state(&self.backend, &self.claim, token);
    }

    /// Releases the claim on all instances in the background. Notifies waiters if `wake` is set.
    fn end(&self, wake: bool) {
        self.schedule_releases(self.state.end(Ended { wake, not_before: BootInstant::now() }));
    }

    /// The result of an attempt that met a holder, or in which too many instances failed.
    fn no_quorum(&self, votes: &Votes, wake: Wake) -> Result<Attempt> {
        if let Some(failed) = votes.failed() {
            return Err(self.backend.quorum_error(&failed, self.backend.majority()));
        }
        if let Some(error) = votes.incompatibility() {
            return Err(error.into());
        }
        let holder = votes.holder();
        let notifies = holder.as_ref().is_some_and(|holder| holder.token.is_some())
            && self.subscription.as_ref().is_some_and(Subscription::is_confirmed);
        Ok(Attempt::Busy { wake: wake.reliable_if(notifies), holder, free_in: votes.free_in() })
    }

    /// The error of an attempt in which no round was decided.
    fn split_vote_error(&self, votes: &Votes) -> Error {
        let message = format!(
            "cannot decide whether `{}` is free: the votes of the Redlock instances are split, and \
             no claim has a majority",
            self.claim.key.redacted()
        );
        with_causes(ErrorClass::Unavailable, message, &self.backend.instances, &votes.errors())
    }

    async fn subscribe(&mut self, deadline: Deadline) -> Wake {
        let backend = &self.backend;
        let keys = &self.state.keys;
        let token = self.claim.token;
        let subscription = self
            .subscription
            .get_or_insert_with(|| backend.notifier.subscribe(keys.channel(), token));
        subscription.ready(deadline).await
    }

    async fn renew_individually(&self, deadline: Deadline) -> Result<Renewal> {
        let ttl = millis(self.claim.ttl).to_string().into_bytes();
        let args = vec![self.state.token.to_string().into_bytes(), ttl, Vec::new()];
        let sent = BootInstant::now();
        let state = Arc::clone(&self.state);
        let results = FanOut::retrying(&self.backend.instances, deadline, move |instance| {
            let state = Arc::clone(&state);
            let request = Request::script(&scripts::RENEW, &state.keys, args.clone());
            async move {
                if !state.is_vote_valid(instance.index) {
                    return Ok(false);
                }
                let exists =
                    instance.update_expiry(ConnectionRole::Renewal, &request, deadline).await?;
                // An attempt from a failed round may have completed and triggered a release.
                Ok(exists && state.is_vote_valid(instance.index))
            }
        });
        Ok(if self.exists_on_majority(results).await? {
            Renewal::Extended(Lease::new(sent, self.claim.ttl))
        } else {
            Renewal::Gone
        })
    }

    /// Whether the claim exists on a majority. Fails if errors leave that undecided.
    async fn exists_on_majority(&self, mut results: FanOut<bool>) -> Result<bool> {
        let total = self.backend.instances.len();
        let majority = self.backend.majority();
        let mut present = 0;
        let mut absent = 0;
        let mut failed = Vec::new();
        while let Some((index, result)) = results.next().await {
            match result {
                Ok(true) => present += 1,
                Ok(false) => absent += 1,
                Err(error) => failed.push((index, error)),
            }
            if present >= majority || absent > total - majority {
                return Ok(present >= majority);
            }
        }
        Err(self.backend.quorum_error(&failed, majority))
    }
}

fn new_state(backend: &RedlockBackend, claim: &Claim, token: Token) -> Arc<QuorumState> {
    let keys = backend.keys(&claim.key);
    Arc::new(QuorumState::new(backend.instances.len(), token, keys, claim.mode))
}

impl ClaimOps for RedlockContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        // The reserve lets the error name the unresponsive instances.
        let deadline = deadline.with_reserve();
        let mut wake = Wake::never();
        if stage == Stage::Wait {
            wake = self.subscribe(deadline).await;
        }
        if std::mem::replace(&mut self.try_failed, stage == Stage::Try) {
            // A round skips the instances that are still busy with the failed one.
            let limit = self.minority_wait().min(deadline.short_delay());
            let _ = self.state.wait_for(limit, |state| state.is_settled().then_some(())).await;
        }
        self.reset_state_if_needed();
        let mut splits = 0;
        let result = loop {
            let round = self.round(stage, deadline).await;
            let votes = &round.votes;
            if votes.has_quorum() {
                // `lockkit-core` checks that the lease is still valid. The safety margin that it
                // subtracts serves as Redlock's allowance for clock drift.
                self.subscription = None;
                self.try_failed = false;
                let lease = Lease::new(round.sent, self.claim.ttl);
                return Ok(Attempt::Granted { fence: None, lease });
            }
            if votes.is_decided() {
                break self.no_quorum(votes, wake);
            }
            self.fail_round(false);
            if self.wait_for_rollback(&round, deadline).await
                && self.rival_remains(votes, deadline).await
            {
                break self.no_quorum(votes, wake);
            }
            let left = deadline.remaining();
            let needed = round.round_trip * 2;
            if splits == MAX_SPLIT_RETRIES || left <= needed {
                break Err(self.split_vote_error(votes));
            }
            let range = (needed.max(MIN_SPLIT_DELAY_RANGE) * (1 << splits)).min(left / 2);
            splits += 1;
            sleep(range.mul_f64(fastrand::f64())).await;
        };
        // After a retryable error, `lockkit-core` either repeats the attempt or releases.
        self.try_failed &= result.as_ref().is_err_and(Error::is_retryable);
        self.fail_round(stage == Stage::Try && !self.try_failed);
        result
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let individually = || self.renew_individually(deadline);
        if self.claim.mode != Mode::Exclusive {
            // Boxed to keep the futures of batched renewals small.
            return Box::pin(individually()).await;
        }
        let state = Arc::clone(&self.state);
        self.backend.renewals.renew_by(state, self.claim.ttl, deadline, individually).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        self.subscription = None;
        self.end(true);
        let total = self.backend.instances.len();
        let majority = self.backend.majority();
        // The inner `None` is a failure.
        let certain = |state: &QuorumState| match state.release_counts() {
            counts if counts.absent > total - majority => Some(Some(Released::NotFound)),
            counts if counts.rejected_permanently > total - majority => Some(None),
            counts => (counts.freed >= majority).then_some(Some(Released::Freed)),
        };
        let enough = |state: &QuorumState| {
            let counts = state.release_counts();
            let free = counts.freed + counts.absent >= majority;
            // Report a rejection well before the caller stops waiting. Retries continue.
            let rejected = counts.rejected > total - majority;
            certain(state).or(free.then_some(Some(Released::Freed))).or(rejected.then_some(None))
        };
        // The lock is free once a majority has responded. Wait briefly for the other instances,
        // which may show that the claim had already been lost.
        let deadline = deadline.with_reserve();
        let minority_wait = self.minority_wait().min(deadline.one_request().hedge_delay());
        let released = match self.state.wait_for(minority_wait, certain).await {
            None => self.state.wait_for(deadline.remaining(), enough).await,
            released => released,
        };
        match released.flatten() {
            Some(released) => {
                self.state.mark_release_reported();
                Ok(released)
            }
            None => Err(self.backend.quorum_error(&self.state.release_errors(), majority)),
        }
    }

    /// `lockkit-core` need not clean up after delayed acquire attempts, because [`PendingReleases`]
    /// does.
    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }

    async fn linger(&mut self, time: Duration, deadline: Deadline) -> Result<Option<Released>> {
        self.subscription = None;
        let until = BootInstant::now() + time;
        // A vote that arrives later would be missed by this request and by a resume.
        let limit = self.minority_wait().min(deadline.short_delay()).min(time / 4);
        let _ = self.state.wait_for(limit, |state| state.attempts_finished().then_some(())).await;
        let valid: Vec<_> = (0..self.backend.instances.len())
            .map(|index| self.state.is_vote_valid(index))
            .collect();
        self.schedule_releases(self.state.linger(until));
        let ttl = self.claim.ttl;
        let state = Arc::clone(&self.state);
        let results = FanOut::retrying(&self.backend.instances, deadline, move |instance| {
            let state = Arc::clone(&state);
            let time = until.since(BootInstant::now()).max(Duration::from_millis(1));
            let args =
                scripts::linger_args(&state.keys, state.token, time, Redisson::Off, None, None);
            let request = Request::script(&scripts::LINGER, &state.keys, args);
            let valid = valid[instance.index];
            async move {
                if !valid {
                    return Ok(false);
                }
                let kept =
                    instance.update_expiry(ConnectionRole::Background, &request, deadline).await;
                if kept.is_err() {
                    let cleanup = Cleanup::after_min_hold(until, 0);
                    PendingReleases::enqueue(
                        &instance,
                        vec![PendingRelease::new(&state, cleanup, ttl)],
                    );
                }
                kept
            }
        });
        let kept = self.exists_on_majority(results).await?;
        Ok(Some(if kept { Released::Freed } else { Released::NotFound }))
    }

    /// The token differs from the engine's after an unacknowledged rollback.
    fn stored_tokens(&self) -> Vec<Token> {
        vec![self.state.token]
    }

    /// Every release of a Redlock claim notifies, so reading the holder is enough.
    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let wake = self.subscribe(deadline).await;
        // `inspect` waits for every instance, so an unresponsive one must not have the whole timeout.
        let deadline = deadline.at_most(self.backend.core.silence_limit());
        Ok(Watched::of(self.backend.inspect(&self.claim.key, deadline).await?, wake))
    }

    /// Each instance gives its copy of the claim to one resume, so only one can reach a majority.
    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let Some(&from) = from.first() else { return Ok(Resumption::Gone) };
        self.reset_state_if_needed();
        let sent = BootInstant::now();
        let deadline = deadline.with_reserve();
        let votes = self.resume_round(from, deadline).await;
        if votes.has_quorum() {
            Ok(Resumption::Resumed { fence: None, lease: Lease::new(sent, self.claim.ttl) })
        } else if votes.is_refused() {
            self.end(true);
            Ok(Resumption::Gone)
        } else {
            // Keep the votes, because a retry could not obtain them again.
            Err(self.backend.quorum_error(&votes.errors(), self.backend.majority()))
        }
    }
}

impl Drop for RedlockContender {
    fn drop(&mut self) {
        // Any grant that arrives from now on must be released.
        self.state.abandon();
    }
}
