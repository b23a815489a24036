//! One claim in both stores.

use std::time::Duration;

use lockkit_core::{
    Attempt, Claim, Contender, Deadline, Error, Holder, Lease, Released, Renewal, Result,
    Resumption, Stage, Token, Wake, Watched,
};
use tokio::time::Instant;

use super::stores::Stores;
use super::tokens::Side;

/// Converts a claim token of either store to the same claim's token in the other one.
///
/// The tokens differ because the stores may share a server, as a Redis does with a Redlock that
/// includes it. With one token, each store would take the other's claim for its own and delete it.
pub(super) fn counterpart(token: Token) -> Token {
    let mut bytes = *token.as_bytes();
    bytes[15] = !bytes[15];
    Token::from_slice(&bytes).unwrap_or(token)
}

#[derive(Debug)]
pub(super) struct Pair {
    old: Part,
    new: Part,
}

/// The claim in one store.
#[derive(Debug)]
struct Part {
    side: Side,
    token: Token,
    contender: Box<dyn Contender>,
    state: State,
    /// The attempts that failed or were cancelled, and may therefore still take effect.
    unanswered: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Unsent,
    Attempted,
    Granted,
    /// The store keeps the claim until `min_hold` ends. A renewal would replace that expiry.
    Lingering {
        until: Instant,
    },
}

/// The result of [`Pair::attempt`].
pub(super) enum Progress {
    /// Both stores have granted the claim. `fences` are their own fencing tokens.
    Granted { fences: [Option<u64>; 2], lease: Lease },
    /// `side` responded with `Attempt::Busy`.
    Busy { side: Side, wake: Wake, holder: Option<Holder>, free_in: Option<Duration> },
    /// The old store dropped the claim while it was waiting for the new store.
    Lost,
}

impl Pair {
    pub(super) fn new(stores: &Stores, claim: &Claim) -> Self {
        let [old, new] = Side::BOTH.map(|side| {
            let mut claim = claim.clone();
            let token = side.of([claim.token, counterpart(claim.token)]);
            claim.token = token;
            let contender = stores.client(side).contend(claim);
            Part { side, token, contender, state: State::Unsent, unanswered: 0 }
        });
        Self { old, new }
    }

    pub(super) fn is_unsent(&self) -> bool {
        self.old.state == State::Unsent
    }

    /// Whether the old store has granted the claim, which blocks other clients.
    pub(super) fn holds_old(&self) -> bool {
        self.old.holds()
    }

    /// Whether an attempt may still reach a store after the release.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.old.unanswered > 0 || self.new.unanswered > 0
    }

    /// Acquires the key in the old store, and then in the new one.
    ///
    /// A claim that already holds the old store repeats the attempt, which resets its TTL. A renewal
    /// would not reveal that a delayed attempt has re-created the claim with another fencing token.
    pub(super) async fn attempt(
        &mut self,
        stores: &Stores,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Progress> {
        let (old_fence, old_lease) = match self.old.attempt(stores, stage, deadline).await? {
            Attempt::Granted { fence, lease } => (fence, lease),
            Attempt::Busy { .. } if self.new.state != State::Unsent => return Ok(Progress::Lost),
            Attempt::Busy { wake, holder, free_in } => {
                return Ok(Progress::Busy { side: Side::Old, wake, holder, free_in });
            }
        };

        Ok(match self.new.attempt(stores, stage, stores.while_blocking(deadline)).await? {
            Attempt::Granted { fence, lease } => {
                Progress::Granted { fences: [old_fence, fence], lease: old_lease.intersect(lease) }
            }
            Attempt::Busy { wake, holder, free_in } => {
                // The next attempt must come in time to extend the claim in the old store.
                let renew_in = old_lease.ttl / 3;
                let free_in = Some(free_in.map_or(renew_in, |free_in| free_in.min(renew_in)));
                Progress::Busy { side: Side::New, wake, holder, free_in }
            }
        })
    }

    pub(super) fn stored_tokens(&self) -> Vec<Token> {
        let token = |part: &Part| part.contender.stored_tokens().first().copied();
        [&self.old, &self.new].map(|part| token(part).unwrap_or(part.token)).into()
    }

    /// Takes over a detached claim, and returns the stores' fencing tokens and the lease. The old
    /// store decides between concurrent calls, so that they cannot each win one store.
    pub(super) async fn resume(
        &mut self,
        from: &[Token],
        deadline: Deadline,
    ) -> Result<Option<([Option<u64>; 2], Lease)>> {
        let &[in_old, in_new] = from else { return Ok(None) };
        let Some(old) = self.old.resume(in_old, deadline).await? else { return Ok(None) };
        let new = self.new.resume(in_new, deadline).await?;
        Ok(new.map(|new| ([old.0, new.0], old.1.intersect(new.1))))
    }

    pub(super) async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let (old, new) = tokio::join!(self.old.renew(deadline), self.new.renew(deadline));
        if [&old, &new].iter().any(|result| matches!(result, Ok(Some(Renewal::Gone)))) {
            return Ok(Renewal::Gone);
        }
        let leases = both(old, new)?.into_iter().filter_map(|renewal| match renewal? {
            Renewal::Extended(lease) => Some(lease),
            Renewal::Gone => None,
        });
        Ok(leases.reduce(Lease::intersect).map_or(Renewal::Gone, Renewal::Extended))
    }

    /// The requests are concurrent, so that an unresponsive store does not keep the key locked in
    /// the other one.
    pub(super) async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let (old, new) = tokio::join!(self.old.release(deadline), self.new.release(deadline));
        let freed = both(old, new)? == [Released::Freed; 2];
        Ok(if freed { Released::Freed } else { Released::NotFound })
    }

    /// Returns `None` if the claim must be renewed in at least one store.
    pub(super) async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let (old, new) = tokio::join!(
            self.old.linger(remaining, deadline),
            self.new.linger(remaining, deadline)
        );
        Ok(match both(old, new)? {
            [Some(Released::Freed), Some(Released::Freed)] => Some(Released::Freed),
            [Some(Released::NotFound), None] | [None, Some(Released::NotFound)] => {
                // The engine sends nothing after a loss, and a session would keep its claim.
                let kept = if self.old.holds() { &mut self.old } else { &mut self.new };
                kept.release(deadline.restarted()).await?;
                Some(Released::NotFound)
            }
            [None, _] | [_, None] => None,
            [Some(_), Some(_)] => Some(Released::NotFound),
        })
    }

    /// Watches the key in the first store that would refuse the claim.
    pub(super) async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let in_old = self.old.watch(deadline).await?;
        if !matches!(in_old, Watched::Free) {
            return Ok(in_old);
        }
        let mut in_new = self.new.watch(deadline).await?;
        if let Watched::Busy { holder, .. } = &mut in_new {
            // Otherwise the same holder would look like a new one.
            *holder = holder.map(counterpart);
        }
        Ok(in_new)
    }

    pub(super) fn late_effects(&self) -> Duration {
        self.old.contender.late_effects().max(self.new.contender.late_effects())
    }

    /// Most operations use both stores at the same time.
    pub(super) fn take_round_trips(&mut self) -> u32 {
        self.old.contender.take_round_trips().max(self.new.contender.take_round_trips())
    }
}

impl Part {
    fn holds(&self) -> bool {
        self.state == State::Granted
    }

    async fn attempt(
        &mut self,
        stores: &Stores,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Attempt> {
        let deadline = remaining(deadline)?;
        if self.state == State::Unsent {
            self.state = State::Attempted;
        }

        self.unanswered = self.unanswered.saturating_add(1);
        let started = Instant::now();
        let attempt = self.side.context(self.contender.attempt(stage, deadline).await)?;
        stores.record_latency(self.side, started.elapsed());
        self.unanswered -= 1;

        self.state = match attempt {
            Attempt::Granted { .. } => State::Granted,
            Attempt::Busy { .. } => State::Attempted,
        };
        Ok(attempt)
    }

    /// Returns the fencing token and the lease, or `None` if the detached claim is gone.
    async fn resume(
        &mut self,
        from: Token,
        deadline: Deadline,
    ) -> Result<Option<(Option<u64>, Lease)>> {
        let deadline = remaining(deadline)?;
        self.state = State::Attempted;
        Ok(match self.side.context(self.contender.resume(&[from], deadline).await)? {
            Resumption::Resumed { fence, lease } => {
                self.state = State::Granted;
                Some((fence, lease))
            }
            Resumption::Gone => None,
        })
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        self.side.context(self.contender.watch(remaining(deadline)?).await)
    }

    /// Returns `None` if the claim needs no renewal.
    async fn renew(&mut self, deadline: Deadline) -> Result<Option<Renewal>> {
        match self.state {
            State::Lingering { .. } => Ok(None),
            State::Unsent => Ok(Some(Renewal::Gone)),
            _ => self.side.context(self.contender.renew(deadline).await).map(Some),
        }
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        match self.state {
            State::Unsent => Ok(Released::NotFound),
            _ => self.side.context(self.contender.release(deadline).await),
        }
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let now = Instant::now();
        match self.state {
            State::Unsent => return Ok(Some(Released::NotFound)),
            // The call is being repeated for the other store.
            State::Lingering { until } if now < until => return Ok(Some(Released::Freed)),
            _ => {}
        }
        let result = self.side.context(self.contender.linger(remaining, deadline).await)?;
        match result {
            Some(Released::Freed) => self.state = State::Lingering { until: now + remaining },
            Some(Released::NotFound) => self.state = State::Attempted,
            None => {}
        }
        Ok(result)
    }
}

/// Prefers a retryable error, so that the engine keeps trying the store that may recover.
fn both<T>(old: Result<T>, new: Result<T>) -> Result<[T; 2]> {
    match (old, new) {
        (Err(_), Err(error)) if error.is_retryable() => Err(error),
        (old, new) => Ok([old?, new?]),
    }
}

/// The deadline of the next request of an attempt.
pub(super) fn remaining(deadline: Deadline) -> Result<Deadline> {
    if deadline.has_passed() {
        return Err(timed_out(deadline));
    }
    Ok(deadline.at_most(deadline.remaining()))
}

pub(super) fn timed_out(deadline: Deadline) -> Error {
    let timeout = deadline.timeout();
    Error::unavailable(format!("the stores of the migration did not respond within {timeout:.1?}"))
}
