//! Keeps the queue of a FIFO store shorter than its callers' timeout.
//!
//! If one run of every backlogged client takes longer than that, a rarely used client is never served.
//! No client knows the number of the others, but each sees how long its own places wait. While its callers
//! give up, a client therefore brings that wait down to a target: it shortens its runs, and when those have
//! one place, it *rests* between them. The key stays in use, because the queue is never meant to be empty.
//!
//! The other clients may stop during a rest. The client therefore *checks* the key before each caller's
//! timeout ends: it takes one place, and withdraws it if it has to wait.

use std::time::Duration;

use super::chain::MAX_CHAIN;
use crate::machine::timing::{DEFAULT_POLL_MAX, TICK};
use crate::types::BootInstant;

/// The target for the wait of a place, as a share of the time for which callers wait.
const TARGET_SHARE: f64 = 0.6;

/// The lowest target, in grants. With fewer places in the queue, the key would often be idle.
const MIN_TARGET_GRANTS: u32 = 2;

/// The longest rest, in timeouts. Other libraries keep the queue long however much this client rests.
const MAX_REST: u32 = 3;

/// What the client knows about the demand for an oversubscribed key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    /// How long its callers wait before they give up.
    pub(super) patience: Duration,
    /// The time from one grant to the next.
    pub(super) grant_time: Duration,
}

impl Demand {
    fn target(self) -> Duration {
        self.patience.mul_f64(TARGET_SHARE).max(self.grant_time * MIN_TARGET_GRANTS).max(TICK)
    }
}

#[derive(Debug)]
pub(super) struct Pace {
    /// The longest run of a chain. It changes by up to one with each grant, so a run can double it.
    run: f64,
    rest: Duration,
    last_wait: Duration,
    rest_end: BootInstant,
    check_at: BootInstant,
}

impl Pace {
    pub(super) fn new(now: BootInstant) -> Self {
        Self {
            run: 1.0,
            rest: Duration::ZERO,
            last_wait: Duration::ZERO,
            rest_end: now,
            check_at: now,
        }
    }

    pub(super) fn longest_run(&self) -> usize {
        self.run as usize
    }

    fn change_run(&mut self, by: f64) {
        self.run = (self.run + by).clamp(1.0, MAX_CHAIN as f64);
    }

    /// Records a grant of a key that is not oversubscribed, or that a check has found free.
    pub(super) fn on_spare_capacity(&mut self, now: BootInstant) {
        *self = Self { run: self.run, ..Self::new(now) };
        self.change_run(1.0);
    }

    pub(super) fn is_resting(&self, now: BootInstant) -> bool {
        now < self.rest_end
    }

    /// When the client may take its next place, if only as a check.
    pub(super) fn next_place_at(&self) -> BootInstant {
        self.rest_end.min(self.check_at)
    }

    /// Makes sure that a new waiter does not time out on the evidence of an earlier check.
    pub(super) fn on_arrival(&mut self, now: BootInstant, deadline: BootInstant) {
        self.check_at = self.check_at.min(now + deadline.since(now) / 2);
    }

    pub(super) fn on_check(&mut self, now: BootInstant, demand: Demand) {
        self.check_at = now + (demand.patience / 2).min(demand.grant_time.max(DEFAULT_POLL_MAX));
    }

    /// Records that a place was granted after this `wait`. Its run had `width` places.
    pub(super) fn on_grant(
        &mut self,
        now: BootInstant,
        wait: Duration,
        width: usize,
        demand: Demand,
    ) {
        let target = demand.target();
        // One long wait is more likely to come from a slow holder or store.
        let wait = wait.min(std::mem::replace(&mut self.last_wait, wait)).min(target * 2);
        if self.rest.is_zero() {
            self.change_run(1.0 - wait.div_duration_f64(target));
        }
        if self.run > 1.0 {
            return;
        }

        // Half of the difference, because all clients correct it at the same time.
        let excess = (wait.as_secs_f64() - target.as_secs_f64()) / 2.0;
        let rest = self.rest.as_secs_f64() + excess / width as f64;
        self.rest = Duration::from_secs_f64(rest.max(0.0)).min(demand.patience * MAX_REST);
        self.rest_end = now + self.rest;
        self.on_check(now, demand);
    }

    /// Records that a place was abandoned after this `wait`. It would have waited at least as long.
    pub(super) fn on_abandon(
        &mut self,
        now: BootInstant,
        wait: Duration,
        width: usize,
        demand: Demand,
    ) {
        if wait > demand.target() {
            self.on_grant(now, wait, width, demand);
        }
    }
}
