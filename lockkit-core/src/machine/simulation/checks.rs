//! The numbered guarantees of `docs/reference/guarantees.md`, as assertions on a state machine's requests,
//! events and deadline.

use std::time::Duration;

use super::client::Client;
use super::network::Delivery;
use super::script::Script;
use super::{START, TTL, World};
use crate::machine::{Input, NEVER, Operation, Status, timing};
use crate::types::{BootInstant, EventKind, LossReason, Mode, Wait};

/// A client's history, recorded independently of its machine.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) acquired_at: Option<BootInstant>,
    /// When a forced release or the end of its session removed the claim. Guarantees 1 and 5 do not
    /// apply after that.
    pub(super) evicted_at: Option<BootInstant>,
    pub(super) released: bool,
    /// Until when a stop margin or a ticket keeps the released claim in the store.
    pub(super) keep_until: Option<BootInstant>,
    pub(super) faults: u32,
    /// The time that those faults have cost, including the delays before the retries.
    fault_time: Duration,
    /// Whether another client has had a claim.
    pub(super) met_rival: bool,
    pub(super) acquire_results: u32,
    hold_results: u32,
    lost: bool,
    /// When the stop margin ends, if the claim has reached its deadline.
    margin_end: Option<BootInstant>,
    in_flight: bool,
    deadline: Option<BootInstant>,
    last_request_at: Option<BootInstant>,
    first_release_at: Option<BootInstant>,
    last_release_failed: bool,
    linger_disturbed: bool,
}

impl Observed {
    pub(super) fn record_delivery(&mut self, delivery: &Delivery, with_fault: bool) {
        if with_fault {
            self.faults += 1;
            self.fault_time = self.fault_time + delivery.took + TTL / 20;
        }
    }

    pub(super) fn record_result(&mut self, result: &Input) {
        self.in_flight = false;
        self.last_release_failed = matches!(result, Input::Released(Err(_)));
    }
}

pub(super) fn check_exclusion(clients: &[Client], now: BootInstant) {
    let holders = || {
        let holders = clients.iter().filter(|c| c.holds(now) && c.observed.evicted_at.is_none());
        holders.map(|client| client.script.options.mode)
    };
    let allows_the_others = |mode| match mode {
        Mode::Exclusive => holders().count() == 1,
        Mode::Permit { limit } => holders().count() <= limit.get() as usize,
        Mode::Shared => true,
    };
    assert!(holders().all(allows_the_others), "guarantee 1: conflicting holders");
}

impl Client {
    /// What `Guard::is_held` would return, even in a paused process.
    pub(super) fn holds(&self, now: BootInstant) -> bool {
        self.machine.deadline().is_some_and(|deadline| now < deadline)
    }

    /// Whether a guard has released the claim, and nothing keeps it any longer.
    pub(super) fn has_ended(&self, now: BootInstant) -> bool {
        self.observed.released && !self.observed.lost && now >= self.kept_until()
    }

    /// Whether the process runs without delays and has had at most `faults` network faults.
    fn is_healthy(&self, faults: u32) -> bool {
        self.script.pause.is_empty()
            && self.script.collect_delay.is_zero()
            && self.observed.faults <= faults
    }

    /// Guarantee 15: whether the faults so far were too short to explain a lost lock. A renewal has
    /// two thirds of the TTL less the stop margin, of which a slow store needs one round trip, and one
    /// more after a timeout.
    fn has_time_to_renew(&self) -> bool {
        let needed = self.observed.fault_time + self.script.round_trip * 2 + TTL / 10;
        self.is_healthy(u32::MAX) && needed + self.margin_before_expiry() < TTL * 2 / 3
    }

    /// The minimum time from the deadline of a lease until its end. The allowance for clock drift is part
    /// of the default margin, whereas a stop margin comes on top of it.
    fn margin_before_expiry(&self) -> Duration {
        let options = &self.script.options;
        if options.stops_early {
            return options.stop_margin;
        }
        options.stop_margin.max(TTL / 10 - timing::margin(TTL))
    }

    /// Guarantee 15: whether the key was free, and the timeout covered the round trips.
    fn must_acquire(&self) -> bool {
        let Script { options, round_trip, .. } = &self.script;
        let Wait::Within(timeout) = options.wait else { return false };
        self.is_healthy(0)
            && !options.may_chain
            && !self.observed.met_rival
            && timeout > *round_trip
    }

    /// The end of `min_hold`, if it applies.
    fn kept_until(&self) -> BootInstant {
        let acquired_at = if self.observed.lost { None } else { self.observed.acquired_at };
        let Some(at) = acquired_at else { return START };
        self.observed.keep_until.unwrap_or(at + self.script.options.min_hold)
    }

    pub(super) fn check_state(&self, world: &World<'_>) {
        let now = world.now;
        let observed = &self.observed;
        let options = &self.script.options;
        let status = self.machine.status();
        let expiry = world.store.expiry(self.id, now);
        if self.holds(now) && observed.evicted_at.is_none() {
            assert!(
                self.machine.deadline() < expiry,
                "guarantee 5: the deadline outlasts the lease"
            );
        }
        if let Some(margin_end) = observed.margin_end
            && observed.evicted_at.is_none()
            && now < margin_end
        {
            assert!(
                expiry >= Some(margin_end),
                "guarantee 5: the key is free within the stop margin"
            );
        }
        if self.holds(now) && self.is_healthy(0) && options.renew {
            let due = observed.last_request_at.unwrap() + TTL / 3;
            assert!(now <= due, "guarantee 4: no renewal within a third of the TTL");
            let round_trip = self.script.round_trip;
            // A wipe may precede the grant.
            let removed_at = observed.evicted_at.map(|at| at.max(observed.acquired_at.unwrap()));
            let noticed_by = removed_at.map_or(NEVER, |at| at + TTL / 3 + round_trip);
            assert!(
                now <= noticed_by || expiry.is_some(),
                "guarantee 4: a forced release was not detected"
            );
        }
        if !self.script.pause.contains(&now) {
            assert!(
                status != Status::Held || self.holds(now),
                "guarantee 5: the loss is reported late"
            );
            if let (Status::Waiting | Status::Granted, Wait::Within(wait)) = (status, options.wait)
            {
                let connects_slowly =
                    wait.is_zero() && options.connect_timeout > options.op_timeout;
                let connecting = options.connect_timeout * u32::from(connects_slowly);
                let limit = self.script.start_at + wait.max(options.op_timeout) + connecting;
                assert!(now <= limit, "guarantee 2: a waiter or grant outlasts its timeout");
            }
        }
        if self.is_healthy(0) && observed.evicted_at.is_none() && now < self.kept_until() {
            let unrenewed =
                !options.renew && self.kept_until() > observed.acquired_at.unwrap() + TTL / 2;
            assert!(expiry.is_some() || unrenewed, "the claim ended before `min_hold`");
        }
        // If the last release failed or `Linger` was delayed, only expiry can remove the claim.
        if status == Status::Finished && !observed.last_release_failed && !observed.linger_disturbed
        {
            let is_clean =
                expiry.is_none_or(|expiry| expiry <= self.kept_until() + self.script.round_trip);
            assert!(is_clean, "guarantees 8 and 10: a finished claim is still in the store");
        }
    }

    pub(super) fn check_deadline(&mut self, now: BootInstant) {
        let Some(deadline) = self.machine.deadline() else { return };
        let expired =
            self.observed.deadline.replace(deadline).is_some_and(|previous| previous <= now);
        let ended = expired || self.observed.lost || self.observed.released;
        assert!(!ended || deadline <= now, "guarantee 5: a claim is held again after it ended");
    }

    pub(super) fn check_request(
        &mut self,
        world: &mut World<'_>,
        operation: Operation,
        is_disturbed: bool,
    ) {
        let now = world.now;
        let holds = self.holds(now);
        let is_kept = now < self.kept_until();
        let observed = &mut self.observed;
        assert!(!std::mem::replace(&mut observed.in_flight, true), "guarantee 8: requests overlap");
        observed.last_request_at = Some(now);
        match operation {
            Operation::Attempt(_) | Operation::Follow | Operation::Withdraw => {
                assert_eq!(
                    observed.acquire_results, 0,
                    "guarantee 8: an attempt after the acquire"
                );
            }
            Operation::Renew if observed.released && is_kept => {
                world.log.covered.insert("lingered");
            }
            Operation::Renew => {
                assert!(holds, "guarantees 2 and 3: a renewal without a guard");
            }
            Operation::Release | Operation::Linger(_) => {
                assert!(!holds, "guarantee 3: a held claim was released");
                assert_eq!(
                    operation != Operation::Release,
                    is_kept,
                    "`min_hold` was not respected"
                );
                observed.linger_disturbed |= is_kept && is_disturbed;
                observed.first_release_at.get_or_insert(now);
            }
        }
    }

    pub(super) fn check_event(&mut self, world: &mut World<'_>, event: &EventKind) {
        let now = world.now;
        let options = &self.script.options;
        let must_survive = options.renew && self.is_healthy(u32::from(options.op_timeout < TTL));
        let must_renew = options.renew && self.has_time_to_renew();
        let must_acquire = self.must_acquire();
        let holds = self.holds(now);
        let margin_before_expiry = self.margin_before_expiry();
        match event {
            EventKind::Acquired { fence, .. } => self.check_fence(world, *fence),
            EventKind::Lost { .. } | EventKind::ReleaseMismatch { .. } => {
                world.chains.losses.push((self.script.process, now));
            }
            _ => {}
        }

        let observed = &mut self.observed;
        match event {
            EventKind::Acquired { .. } => {
                assert!(holds, "guarantee 5: an expired grant was returned");
                if must_acquire && self.script.round_trip > options.op_timeout {
                    world.log.covered.insert("acquired on a slow store");
                }
                observed.acquired_at = Some(now);
                observed.acquire_results += 1;
            }
            EventKind::AcquireFailed { .. } => {
                assert!(!must_acquire, "guarantee 15: a free key was not granted in time");
                observed.acquire_results += 1;
            }
            EventKind::AcquireCancelled { .. } => {
                observed.acquire_results += 1;
                world.log.covered.insert("cancelled");
            }
            EventKind::Lost { reason, .. } => {
                let has_expired = matches!(reason, LossReason::Expired { .. });
                assert!(!(has_expired && must_renew), "guarantee 15: no fault explains the loss");
                let is_justified = match reason {
                    LossReason::Expired { .. } => !must_survive,
                    LossReason::Gone => observed.evicted_at.is_some(),
                    _ => true,
                };
                assert!(is_justified, "guarantee 4: a healthy claim was lost");
                if has_expired || matches!(reason, LossReason::MaxHold) {
                    let margin =
                        if has_expired { margin_before_expiry } else { options.stop_margin };
                    observed.margin_end = observed.deadline.map(|at| at + margin);
                    if !options.stop_margin.is_zero() {
                        world.log.covered.insert("lost with a stop margin");
                    } else if !margin.is_zero() {
                        world.log.covered.insert("lost with the default margin");
                    }
                }
                observed.lost = true;
                observed.hold_results += 1;
                world.log.covered.insert(reason.reason());
            }
            EventKind::ReleaseGivenUp { .. } => {
                let retry_until = observed.first_release_at.unwrap() + TTL;
                assert!(now >= retry_until, "guarantee 3: the release was not retried");
                observed.hold_results += 1;
                world.log.covered.insert("release abandoned");
            }
            EventKind::Released { .. } | EventKind::ReleaseMismatch { .. } => {
                observed.hold_results += 1;
            }
            _ => {}
        }
    }

    /// Called when nothing further is scheduled.
    pub(super) fn check_finished(&self) {
        let has_crashed = self.script.pause.end == NEVER;
        if has_crashed {
            return;
        }
        assert_eq!(self.machine.status(), Status::Finished, "guarantee 2: a claim is stuck");
        let Observed { acquire_results, hold_results, acquired_at, .. } = self.observed;
        assert_eq!(
            (acquire_results, hold_results),
            (1, acquired_at.is_some().into()),
            "unpaired events"
        );
    }
}
