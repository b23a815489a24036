//! A correct store for one key. A client's id serves as its claim token.

use std::time::Duration;

use fastrand::Rng;

use super::TTL;
use crate::machine::{AttemptOutcome, Busy, Grant, Input, LeaseLength, LeaseTimes, Operation};
use crate::types::{BootInstant, Holder, Mode, Released, Stage};

/// Which waiters a store keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    HoldersOnly,
    /// All of them, like etcd.
    Fifo,
    /// Those that join the chain of their process, like Redis.
    Chains,
}

pub(super) struct Store {
    kind: Kind,
    /// In the order of their fencing tokens.
    claims: Vec<StoredClaim>,
    last_fence: u64,
    /// The clients that have been withdrawn from a chain, each with its earlier number of withdrawals.
    retired: Vec<(usize, u32)>,
    /// How long a TTL lasts in the clients' time. The store's clock runs up to 1 % faster.
    ttl: Duration,
    supports_linger: bool,
    /// The number of release notifications published so far.
    pub(super) releases: u32,
}

struct StoredClaim {
    client: usize,
    mode: Mode,
    fence: u64,
    chain: Option<usize>,
    withdrawals: u32,
    expires: BootInstant,
}

pub(super) struct Request {
    pub(super) client: usize,
    pub(super) mode: Mode,
    pub(super) operation: Operation,
    pub(super) sent: BootInstant,
    /// How often the claim has been withdrawn. A late withdrawal has no effect on a later attempt.
    pub(super) withdrawals: u32,
    /// The claim's process, if it has joined a chain since then.
    pub(super) chain: Option<usize>,
}

pub(super) struct Response {
    pub(super) input: Input,
    /// What a claim that waits in the store gets if it follows its predecessor.
    pub(super) place: Option<Grant>,
}

impl From<Input> for Response {
    fn from(input: Input) -> Self {
        Self { input, place: None }
    }
}

impl Store {
    pub(super) fn new(kind: Kind, rng: &mut Rng) -> Self {
        let ttl = TTL.mul_f64(1.0 - rng.f64() / 100.0);
        let supports_linger = rng.bool();
        Self {
            kind,
            claims: Vec::new(),
            last_fence: 0,
            retired: Vec::new(),
            ttl,
            supports_linger,
            releases: 0,
        }
    }

    /// When the client's claim expires, if it exists at `now`.
    pub(super) fn expiry(&self, client: usize, now: BootInstant) -> Option<BootInstant> {
        let claim = self.claims.iter().find(|claim| claim.client == client)?;
        (now < claim.expires).then_some(claim.expires)
    }

    /// Whether another client has a claim at `now`.
    pub(super) fn has_rival_of(&self, client: usize, now: BootInstant) -> bool {
        self.claims.iter().any(|claim| claim.client != client && now < claim.expires)
    }

    /// The clients whose claims precede that of `client` at `now`.
    pub(super) fn before(&self, client: usize, now: BootInstant) -> impl Iterator<Item = usize> {
        let earlier = self.claims.iter().take_while(move |claim| claim.client != client);
        earlier.filter(move |claim| now < claim.expires).map(|claim| claim.client)
    }

    pub(super) fn remove(&mut self, client: usize) {
        self.claims.retain(|claim| claim.client != client);
    }

    pub(super) fn clear(&mut self) {
        self.claims.clear();
    }

    pub(super) fn execute(&mut self, now: BootInstant, request: &Request) -> Response {
        let Request { client, operation, sent, withdrawals, .. } = *request;
        self.claims.retain(|claim| now < claim.expires);
        let exists = self.expiry(client, now).is_some();
        let released = if exists { Released::Freed } else { Released::NotFound };
        Response::from(match operation {
            // It has a claim token that the client no longer uses, and so concerns another claim.
            Operation::Attempt(_) if self.retired.contains(&(client, withdrawals)) => {
                Input::Attempted(Ok(AttemptOutcome::Busy(Busy::default())))
            }
            Operation::Attempt(stage) => return self.attempt(now, request, stage),
            Operation::Follow => unreachable!("a follower sends no request"),
            Operation::Withdraw => {
                if self.kind == Kind::Chains {
                    self.retired.push((client, withdrawals));
                }
                self.claims
                    .retain(|claim| claim.client != client || claim.withdrawals > withdrawals);
                self.releases += u32::from(exists);
                Input::Withdrawn(Ok(()))
            }
            Operation::Renew if exists => {
                self.put(request, now + self.ttl);
                Input::Renewed(Ok(Some(lease(sent))))
            }
            Operation::Renew => Input::Renewed(Ok(None)),
            Operation::Linger(_) if !self.supports_linger => Input::Released(Ok(None)),
            Operation::Linger(remaining) if exists => {
                self.put(request, now + remaining);
                Input::Released(Ok(Some(released)))
            }
            Operation::Linger(_) | Operation::Release => {
                self.remove(client);
                self.releases += u32::from(exists);
                Input::Released(Ok(Some(released)))
            }
        })
    }

    fn attempt(&mut self, now: BootInstant, request: &Request, stage: Stage) -> Response {
        let position = self.claims.iter().position(|claim| claim.client == request.client);
        let earlier = &self.claims[..position.unwrap_or(self.claims.len())];
        let length = LeaseLength { ttl: TTL, validity: TTL };
        let grant = |fence| Grant { fence: Some(fence), lease: lease(request.sent), length };
        let joins =
            request.chain.is_some() && self.claims.iter().all(|claim| claim.chain == request.chain);
        let finds_itself = self.kind == Kind::Chains && position.is_some() && !joins;
        if finds_itself || admits(earlier, request.mode) {
            let fence = self.put(request, now + self.ttl);
            return Input::Attempted(Ok(AttemptOutcome::Granted(grant(fence)))).into();
        }

        let mut busy = Busy {
            holder: Some(Holder::new(earlier[0].mode)),
            free_in: Some(earlier[0].expires.since(now)),
            ..Busy::default()
        };
        let mut place = None;
        if joins || (self.kind == Kind::Fifo && stage != Stage::Try) {
            busy.predecessor = earlier.last().map(|claim| claim.fence);
            place = Some(grant(self.put(request, now + self.ttl)));
        } else {
            self.remove(request.client);
        }
        Response { input: Input::Attempted(Ok(AttemptOutcome::Busy(busy))), place }
    }

    /// Stores the claim or sets its expiry, and returns its fencing token.
    fn put(&mut self, request: &Request, expires: BootInstant) -> u64 {
        let Request { client, mode, withdrawals, chain, .. } = *request;
        if let Some(claim) = self.claims.iter_mut().find(|claim| claim.client == client) {
            claim.expires = expires;
            claim.withdrawals = claim.withdrawals.max(withdrawals);
            return claim.fence;
        }
        self.last_fence += 1;
        let fence = self.last_fence;
        self.claims.push(StoredClaim { client, mode, fence, chain, withdrawals, expires });
        fence
    }
}

fn lease(sent: BootInstant) -> LeaseTimes {
    LeaseTimes { sent, ttl: TTL, validity: TTL }
}

/// Whether a claim in `mode` can hold the key beside the `earlier` ones.
fn admits(earlier: &[StoredClaim], mode: Mode) -> bool {
    match mode {
        Mode::Exclusive => earlier.is_empty(),
        Mode::Shared => earlier.iter().all(|claim| claim.mode == Mode::Shared),
        Mode::Permit { limit } => earlier.len() < limit.get() as usize,
    }
}
