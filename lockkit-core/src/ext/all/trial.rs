//! Tries the next keys of an `all` together, which takes one round trip if they are free.
//!
//! A *trial* is a second claim for a key, with one attempt. The call keeps the keys that sort before the
//! first refusal, and releases the later ones. That cannot deadlock, because a trial does not wait. It
//! cannot livelock, because each key has only one trial, and is otherwise acquired in order.
//!
//! The first key has no trial. Callers that need the same keys queue there, and do not disturb each other.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::Duration;

use crate::api::{Acquire, Core, DistributedLock, Guard, KEYS_AT_A_TIME};
use crate::backend::join_group;
use crate::runtime::Scheduler;
use crate::types::{BootInstant, Error, Mode, NotAcquired, Request, Result, Wait};

/// A single trial would save no round trip.
const MIN_TRIALS: usize = 2;

/// One key of the call.
pub(super) struct Member {
    pub(super) acquire: Acquire,
    trial: Option<Acquire>,
}

/// The result of [`try_next`].
#[derive(Default)]
pub(super) struct Tried {
    /// The keys that were granted before the first refusal.
    pub(super) guards: Vec<Guard>,
    /// Whether there were trials, and all were granted.
    pub(super) has_all: bool,
}

impl From<Acquire> for Member {
    fn from(acquire: Acquire) -> Self {
        Self { acquire, trial: None }
    }
}

impl Member {
    pub(super) fn begin_call(&self) -> Result<()> {
        self.acquire.begin_call()?;
        self.trial.as_ref().map_or(Ok(()), Acquire::begin_call)
    }

    /// Makes the member's own acquire report `error`, if another attempt is not allowed.
    fn on_failed_trial(&self, error: Error, is_out_of_time: bool) {
        if error.is_busy() {
            if self.acquire.is_try() {
                self.acquire.reject(error);
            }
        } else if is_out_of_time && let Some((key, _)) = self.acquire.target() {
            let last_error = Some(error.into());
            let details = NotAcquired { last_error, attempts: 1, ..NotAcquired::new(key.clone()) };
            self.acquire.reject(Error::NotAcquired(Box::new(details)));
        }
    }

    /// Whether the member has a trial that this client's other claims are not certain to refuse.
    fn is_worth_trying(&self) -> bool {
        let Some(live) = self.trial.as_ref().and_then(Acquire::live) else { return false };
        let queues = &live.client.queues;
        let key = &live.claim.key;
        live.claim.mode != Mode::Exclusive || !(queues.is_held(key) || queues.has_waiters(key))
    }
}

/// The trials are created now, because the call's future does not borrow its client.
pub(super) fn members<L: DistributedLock + ?Sized>(requests: Vec<(&L, Request)>) -> Vec<Member> {
    let has_trials = requests.len() > MIN_TRIALS;
    let member = |(lock, request): (&L, Request)| {
        let trial = if has_trials { trial_request(lock.core(), &request) } else { None };
        let acquire = lock.acquire_with(request);
        // A wrapper can change the request.
        let trial = trial.map(|trial| lock.acquire_with(trial)).filter(Acquire::is_try);
        Member { acquire, trial }
    };
    requests.into_iter().map(member).collect()
}

fn trial_request(core: &Core, request: &Request) -> Option<Request> {
    // A local store has no round trips to save, and connections are reserved for one claim per key.
    let is_useful = core.capabilities().distributed && core.client().claim_pools().is_empty();
    let counts_attempts = request.attempts.is_some_and(|limit| limit > NonZeroU32::MIN);
    if !is_useful || counts_attempts {
        return None;
    }

    let trial = Request { call_age: Some(Duration::ZERO), ..request.clone() };
    if request.wait.unwrap_or(core.settings().wait) == Wait::Within(Duration::ZERO) {
        return Some(trial);
    }
    // Unlike a zero timeout, this lets the try outlast `op_timeout` on a slow store.
    Some(trial.attempts(NonZeroU32::MIN))
}

/// Runs the trials at the front of `remaining` until `deadline`, and removes the members whose keys it
/// returns.
pub(super) async fn try_next(
    remaining: &mut VecDeque<Member>,
    clock: &Scheduler,
    deadline: BootInstant,
) -> Tried {
    let next = remaining.iter().take(KEYS_AT_A_TIME);
    let count = next.take_while(|member| member.is_worth_trying()).count();
    let left = deadline.since(clock.now());
    if count < MIN_TRIALS || left.is_zero() {
        return Tried::default();
    }

    let trials = remaining.iter_mut().take(count).filter_map(|member| member.trial.take());
    let trials: Vec<_> = trials.map(|trial| run(trial, left)).collect();
    let mut guards = Vec::with_capacity(count);
    for result in join_group(trials).await {
        match result {
            Ok(mut granted) => guards.extend(granted.0.take()),
            Err(error) => {
                if let Some(member) = remaining.front() {
                    member.on_failed_trial(error, clock.now() >= deadline);
                }
                return Tried { guards, has_all: false };
            }
        }
        remaining.pop_front();
    }
    Tried { guards, has_all: true }
}

async fn run(trial: Acquire, limit: Duration) -> Result<Unused> {
    trial.end_within(limit);
    Ok(Unused(Some(trial.await?)))
}

/// A grant that the call has not kept yet. If it is dropped, it is released without waiting for `min_hold`.
struct Unused(Option<Guard>);

impl Drop for Unused {
    fn drop(&mut self) {
        if let Some(guard) = &self.0 {
            guard.skip_min_hold();
        }
    }
}
