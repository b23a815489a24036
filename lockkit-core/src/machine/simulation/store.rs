//! A correct store for one key. A client's id serves as its claim token.

use std::time::Duration;

use fastrand::Rng;

use super::TTL;
use crate::machine::{AttemptOutcome, Busy, Grant, Input, LeaseLength, LeaseTimes, Operation};
use crate::types::{BootInstant, Holder, Mode, Released};

pub(super) struct Store {
    claims: Vec<StoredClaim>,
    /// How long a TTL lasts in the clients' time. The store's clock runs up to 1 % faster.
    ttl: Duration,
    supports_linger: bool,
    /// The number of release notifications published so far.
    pub(super) releases: u32,
}

struct StoredClaim {
    client: usize,
    mode: Mode,
    expires: BootInstant,
}

pub(super) struct Request {
    pub(super) client: usize,
    pub(super) mode: Mode,
    pub(super) operation: Operation,
    pub(super) sent: BootInstant,
}

impl Store {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let ttl = TTL.mul_f64(1.0 - rng.f64() / 100.0);
        Self { claims: Vec::new(), ttl, supports_linger: rng.bool(), releases: 0 }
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

    pub(super) fn remove(&mut self, client: usize) {
        self.claims.retain(|claim| claim.client != client);
    }

    pub(super) fn execute(&mut self, now: BootInstant, request: &Request) -> Input {
        let Request { client, mode, operation, sent } = *request;
        self.claims.retain(|claim| now < claim.expires);
        let exists = self.expiry(client, now).is_some();
        let lease = LeaseTimes { sent, ttl: TTL, validity: TTL };
        let released = if exists { Released::Freed } else { Released::NotFound };
        match operation {
            Operation::Attempt(_) if exists || self.admits(mode) => {
                self.put(request, now + self.ttl);
                let length = LeaseLength { ttl: TTL, validity: TTL };
                Input::Attempted(Ok(AttemptOutcome::Granted(Grant { fence: None, lease, length })))
            }
            Operation::Attempt(_) => Input::Attempted(Ok(AttemptOutcome::Busy(Busy {
                holder: Some(Holder::new(self.claims[0].mode)),
                free_in: Some(self.claims[0].expires.since(now)),
                ..Busy::default()
            }))),
            Operation::Withdraw => {
                self.remove(client);
                Input::Withdrawn(Ok(()))
            }
            Operation::Renew if exists => {
                self.put(request, now + self.ttl);
                Input::Renewed(Ok(Some(lease)))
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
        }
    }

    fn admits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.claims.is_empty(),
            Mode::Shared => self.claims.iter().all(|claim| claim.mode == Mode::Shared),
            Mode::Permit { limit } => self.claims.len() < limit.get() as usize,
        }
    }

    fn put(&mut self, request: &Request, expires: BootInstant) {
        self.remove(request.client);
        self.claims.push(StoredClaim { client: request.client, mode: request.mode, expires });
    }
}
