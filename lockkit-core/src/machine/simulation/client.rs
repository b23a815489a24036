//! Simulates the driver and the application of one state machine.

use super::checks::Observed;
use super::script::{Incident, Script};
use super::store::{Request, Response};
use super::{MS, TTL, World};
use crate::machine::queue::Member;
use crate::machine::{Acquired, Effect, Grant, Input, Machine, NEVER, Operation, Status, timing};
use crate::types::{BootInstant, LossReason, Released};

pub(super) struct Client {
    pub(super) id: usize,
    pub(super) script: Script,
    pub(super) machine: Machine,
    pub(super) observed: Observed,
    /// From the latest response.
    place: Option<Grant>,
    withdrawals: u32,
    has_joined: bool,
    member: Option<Member>,
    collect_at: BootInstant,
    release_at: BootInstant,
    releases_seen: u32,
}

impl Client {
    pub(super) fn new(id: usize, script: Script, seed: u64) -> Self {
        let machine = Machine::new(script.options.clone(), seed);
        let observed = Observed::default();
        Self {
            id,
            script,
            machine,
            observed,
            place: None,
            withdrawals: 0,
            has_joined: false,
            member: None,
            collect_at: NEVER,
            release_at: NEVER,
            releases_seen: 0,
        }
    }

    pub(super) fn next_step_at(&self, world: &World<'_>) -> BootInstant {
        let driver = match self.machine.status() {
            Status::New => self.script.start_at,
            _ if world.woken.contains(&self.id) => world.now,
            Status::Attempting => self.handoff_at(),
            _ => NEVER,
        };
        let times = [
            self.machine.next_timeout(),
            self.machine.next_request_at(),
            world.network.result_at(self.id),
            self.script.incident.map_or(NEVER, |(at, _)| at),
            self.collect_at,
            self.release_at,
        ];
        let at = times.into_iter().fold(driver, Ord::min).max(world.now);
        if self.script.pause.contains(&at) { self.script.pause.end } else { at }
    }

    fn handoff_at(&self) -> BootInstant {
        self.script.start_at + MS(50)
    }

    pub(super) fn step(&mut self, world: &mut World<'_>) {
        if self.script.pause.contains(&world.now) || world.now < self.script.start_at {
            return;
        }
        self.observed.met_rival |= world.store.has_rival_of(self.id, world.now);
        if self.machine.status() == Status::New {
            world.log.record(world.now, self.id, &self.script);
            let queue = &mut world.queues[self.script.process];
            self.member = Some(queue.start(world.now, &mut self.machine));
            return self.send(world);
        }
        // In production these actions run on different threads, so after a process pause they can
        // resume in any order.
        let mut actions =
            [Self::receive, Self::fire_timers, Self::run_caller, Self::run_incident, Self::send];
        world.rng.shuffle(&mut actions);
        for action in actions {
            action(self, world);
        }
    }

    fn receive(&mut self, world: &mut World<'_>) {
        let status = self.machine.status();
        if let Some(Response { input: result, place }) =
            world.network.take_result(self.id, world.now)
        {
            self.place = place;
            if matches!(result, Input::Withdrawn(Ok(()))) {
                self.withdrawals += 1;
                self.has_joined = false;
                world.log.covered.insert("withdrew");
            }
            let freed = matches!(result, Input::Released(Ok(Some(Released::Freed))));
            if freed && status == Status::Sweeping && self.observed.acquired_at.is_none() {
                world.log.covered.insert("swept a late attempt");
            }
            self.observed.record_result(&result);
            self.input(world, result);
            if status == Status::Attempting {
                self.collect(world);
            }
        }
        // Half of the notifications are lost.
        let published =
            std::mem::replace(&mut self.releases_seen, world.store.releases) < self.releases_seen;
        if published
            && world.rng.bool()
            && let Some(member) = &self.member
        {
            world.queues[self.script.process].notify(world.now, member, world.rng.bool());
            self.apply_effects(world);
            match world.rng.u8(..8) {
                1 if self.is_out_of_time(world.now) => self.input(world, Input::NotSent),
                2 => self.input(world, Input::Queued),
                _ => {}
            }
        }
    }

    /// Whether the admission policy could discard the request that is due.
    fn is_out_of_time(&self, now: BootInstant) -> bool {
        self.machine
            .demand(now)
            .is_some_and(|demand| demand.is_retry && (!demand.can_wait || demand.finish_by <= now))
    }

    fn fire_timers(&mut self, world: &mut World<'_>) {
        if world.now >= self.machine.next_timeout() {
            self.input(world, Input::Timeout);
        }
        if self.machine.status() == Status::Attempting && world.now >= self.handoff_at() {
            self.input(world, Input::HandedOff);
        }
    }

    fn run_caller(&mut self, world: &mut World<'_>) {
        if world.now >= self.collect_at {
            self.collect(world);
        }
        if world.now >= self.release_at {
            self.release(world);
        }
    }

    fn release(&mut self, world: &mut World<'_>) {
        self.release_at = NEVER;
        self.observed.released = true;
        // Twice, because release is idempotent.
        self.input(world, Input::Release { used: true });
        self.input(world, Input::Release { used: true });
    }

    fn collect(&mut self, world: &mut World<'_>) {
        self.collect_at = NEVER;
        match self.machine.collect(world.now) {
            Some(Ok(Acquired::Held { .. })) => self.release_at = world.now + self.script.hold_for,
            Some(Ok(Acquired::Reentered)) => {
                self.observed.acquire_results += 1;
                world.log.covered.insert("re-entered");
            }
            _ => {}
        }
        self.apply_effects(world);
    }

    fn run_incident(&mut self, world: &mut World<'_>) {
        let Some((_, incident)) = self.script.incident.take_if(|(at, _)| *at <= world.now) else {
            return;
        };
        match incident {
            Incident::Cancel => self.input(world, Input::Cancel),
            Incident::OwnerAcquires => {
                self.input(world, Input::OwnerHolds { until: world.now + TTL });
            }
            _ if self.machine.status() != Status::Held => {}
            Incident::Interrupt => self.interrupt(world),
            Incident::Detach => self.detach(world),
            Incident::Wipe => wipe(world),
            Incident::Failover => {
                wipe(world);
                for (process, queue) in world.queues.iter_mut().enumerate() {
                    queue.on_disruption(world.now);
                    world.chains.losses.push((process, world.now));
                }
            }
            Incident::ForcedRelease => {
                world.store.remove(self.id);
                self.observed.evicted_at = Some(world.now);
            }
            Incident::SessionEnd => {
                world.store.remove(self.id);
                self.observed.evicted_at = Some(world.now);
                let reason = LossReason::SessionEnded { detail: "injected".into() };
                self.input(world, Input::SessionEnded(reason));
            }
        }
    }

    fn interrupt(&mut self, world: &mut World<'_>) {
        let options = &self.script.options;
        if !options.stop_margin.is_zero() && options.min_hold.is_zero() && options.renew {
            self.observed.keep_until = Some(world.now + timing::margin(TTL) + options.stop_margin);
            world.log.covered.insert("interrupted");
            self.input(world, Input::Interrupted);
            self.release(world);
        }
    }

    fn detach(&mut self, world: &mut World<'_>) {
        self.input(world, Input::Timeout);
        let options = &self.script.options;
        let is_allowed = options.max_hold.is_none() && options.min_hold.is_zero();
        if is_allowed && self.machine.status() == Status::Held {
            self.observed.keep_until = Some(world.now + TTL);
            self.observed.released = true;
            world.log.covered.insert("detached");
            self.input(world, Input::Detach);
        }
    }

    fn send(&mut self, world: &mut World<'_>) {
        self.apply_effects(world);
        let request = self.machine.take_request(world.now);
        self.apply_effects(world);
        let Some((operation, timeout)) = request else { return };
        if operation == Operation::Follow {
            let place = self.place.expect("a follower has no place in the store");
            self.check_follow(world, place);
            return self.input(world, Input::Followed(Some(place)));
        }

        self.has_joined |= matches!(operation, Operation::Attempt(_)) && self.machine.joins_chain();
        let Script { options, max_faults, fault_rate, .. } = &self.script;
        let with_fault = self.observed.faults < *max_faults && world.rng.f64() < *fault_rate;
        let request = Request {
            client: self.id,
            mode: options.mode,
            operation,
            sent: world.now,
            withdrawals: self.withdrawals,
            chain: self.has_joined.then_some(self.script.process),
        };
        let delivery = world.send(request, &self.script, timeout, with_fault);
        self.observed.record_delivery(&delivery, with_fault);
        self.check_request(world, operation, with_fault || delivery.has_failed);
        // A random pause rarely delays a renewal's response until just after the deadline.
        let pause = &mut self.script.pause;
        let is_ahead = world.now < pause.start && pause.start < pause.end;
        if matches!(operation, Operation::Renew) && is_ahead && world.rng.bool() {
            *pause = world.now + MS(1)..world.now + TTL * 5 / 6;
        }
    }

    fn input(&mut self, world: &mut World<'_>, input: Input) {
        world.log.record(world.now, self.id, &input);
        self.machine.handle(world.now, input);
        self.apply_effects(world);
    }

    fn apply_effects(&mut self, world: &mut World<'_>) {
        if let Some(member) = &mut self.member {
            let queue = &mut world.queues[self.script.process];
            queue.sync(world.now, member, &mut self.machine, || self.id);
            queue.take_woken(&mut world.woken);
        }
        world.woken.retain(|id| *id != self.id);
        for effect in std::mem::take(self.machine.effects()) {
            world.log.record(world.now, self.id, &effect);
            if let Effect::Emit(event) = effect {
                self.check_event(world, &event);
            }
        }
        self.check_deadline(world.now);
        if self.machine.can_collect() {
            self.collect_at = self.collect_at.min(world.now + self.script.collect_delay);
        }
    }
}

fn wipe(world: &mut World<'_>) {
    world.store.clear();
    world.chains.wiped_at = Some(world.now);
}
