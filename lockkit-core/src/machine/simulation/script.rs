//! Generates the options and the behaviour of each simulated client.

use std::num::NonZeroU32;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::store::Kind;
use super::{MS, START, TTL};
use crate::machine::{NEVER, Options};
use crate::types::{BootInstant, Key, Mode, Wait};

#[derive(Debug)]
pub(super) struct Script {
    pub(super) options: Options,
    /// The claims of one process share the queue of the key.
    pub(super) process: usize,
    pub(super) start_at: BootInstant,
    /// How long the caller takes to poll its future after a wake-up.
    pub(super) collect_delay: Duration,
    pub(super) hold_for: Duration,
    /// When the process does not run. A crash is a pause without an end.
    pub(super) pause: Range<BootInstant>,
    pub(super) incident: Option<(BootInstant, Incident)>,
    /// How many requests the network may disturb.
    pub(super) max_faults: u32,
    pub(super) fault_rate: f64,
    /// The longest round trip without a fault.
    pub(super) round_trip: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Incident {
    Cancel,
    ForcedRelease,
    SessionEnd,
    OwnerAcquires,
    /// The work is cancelled, so the claim must outlast the stop margin.
    Interrupt,
    Detach,
    /// The store loses every claim. In a `Failover`, each process notices that at once.
    Wipe,
    Failover,
}

/// Two to four clients that contend for one key.
pub(super) fn generate(rng: &mut Rng) -> Vec<Script> {
    let permit = Mode::Permit { limit: NonZeroU32::new(2).unwrap() };
    let modes = pick(rng, [[Mode::Exclusive; 2], [Mode::Exclusive, Mode::Shared], [permit; 2]]);
    (0..rng.usize(2..=4)).map(|process| Script::new(rng, process, modes)).collect()
}

/// Two processes with several claims each, most of which can form chains on a store of this `kind`.
pub(super) fn generate_chains(rng: &mut Rng, kind: Kind) -> Vec<Script> {
    use Incident::{Cancel, Detach, Failover, ForcedRelease, Interrupt, SessionEnd, Wipe};
    let mut scripts = Vec::new();
    let mut start_at = START;
    for _ in 0..rng.usize(4..=10) {
        let process = pick(rng, [0, 0, 0, 1]);
        let mode = if rng.u8(..8) == 0 { Mode::Shared } else { Mode::Exclusive };
        let mut script = Script::new(rng, process, [mode; 2]);
        start_at = start_at + MS(rng.u64(..20));
        script.start_at = start_at;
        if !script.pause.is_empty() {
            script.pause.start = start_at + duration(rng);
        }
        if rng.u8(..4) > 0 {
            script.make_ordinary(rng);
        }
        let incident =
            pick(rng, [Cancel, ForcedRelease, SessionEnd, Interrupt, Detach, Wipe, Failover]);
        script.incident = (rng.u8(..3) == 0).then(|| (start_at + MS(rng.u64(..100)), incident));
        script.options.store_has_queue = kind == Kind::Fifo;
        script.options.may_chain = true;
        scripts.push(script);
    }

    // A crash ends all claims of its process.
    for process in [0, 1] {
        let mut pauses = scripts.iter().filter(|s| s.process == process).map(|s| s.pause.clone());
        let Some(crash) = pauses.find(|pause| pause.end == NEVER) else { continue };
        for script in scripts.iter_mut().filter(|script| script.process == process) {
            script.pause = crash.clone();
        }
    }
    scripts
}

impl Script {
    fn new(rng: &mut Rng, process: usize, modes: [Mode; 2]) -> Self {
        use Incident::{Cancel, ForcedRelease, OwnerAcquires, SessionEnd};
        let start_at = START + duration(rng);
        let paused_at = start_at + duration(rng);
        let resumed_at = paused_at + duration(rng);
        let incident = pick(rng, [Cancel, Cancel, ForcedRelease, SessionEnd, OwnerAcquires]);
        Self {
            options: options(rng, modes),
            process,
            start_at,
            collect_delay: rarely(rng).unwrap_or_default(),
            hold_for: duration(rng),
            pause: paused_at..pick(rng, [START, START, START, resumed_at, resumed_at, NEVER]),
            incident: rng.bool().then(|| (start_at + duration(rng), incident)),
            max_faults: pick(rng, [0, 1, 3, 12]),
            fault_rate: pick(rng, [0.2, 0.5, 0.9]),
            round_trip: pick(rng, [MS(6), MS(6), TTL / 10]),
        }
    }

    /// Makes this a caller that waits for the key, and holds it briefly.
    fn make_ordinary(&mut self, rng: &mut Rng) {
        let timeout = MS(rng.u64(20..400));
        self.options.wait = pick(rng, [Wait::Forever, Wait::Forever, Wait::Within(timeout)]);
        self.options.attempts = None;
        self.options.min_hold = Duration::ZERO;
        self.options.max_hold = (rng.u8(..8) == 0).then(|| MS(rng.u64(1..40)));
        self.options.stored_owner = None;
        self.hold_for = MS(rng.u64(1..40));
        self.collect_delay = Duration::ZERO;
        self.pause = START..START;
    }
}

fn options(rng: &mut Rng, modes: [Mode; 2]) -> Options {
    let timeout = duration(rng);
    let min_hold = rarely(rng).unwrap_or_default();
    Options {
        key: Key::new("key").unwrap(),
        token: format!("{:032x}", rng.u128(1..)).parse().unwrap(),
        mode: pick(rng, modes),
        ttl: TTL,
        wait: pick(rng, [Wait::Forever, Wait::Within(timeout), Wait::Within(Duration::ZERO)]),
        op_timeout: pick(rng, [TTL / 15, TTL / 6, TTL / 6, TTL]),
        connect_timeout: pick(rng, [Duration::ZERO, Duration::ZERO, TTL / 2]),
        attempts: NonZeroU32::new(pick(rng, [0, 0, 0, 0, 1, 3])),
        renew: rng.u8(..8) > 0,
        min_hold,
        max_hold: rarely(rng).map(|extra| min_hold + extra),
        stop_margin: pick(rng, [Duration::ZERO, Duration::ZERO, TTL / 10, TTL / 3]),
        stops_early: rng.u8(..4) == 0,
        poll: (MS(100), MS(500)),
        store_has_queue: rng.bool(),
        can_withdraw: true,
        may_chain: false,
        label: None,
        may_go_quiet: true,
        is_held_by_connection: false,
        stored_owner: (rng.u8(..8) == 0).then(|| "owner".into()),
        is_reentrant: false,
        resumes: false,
        is_campaign: false,
        call_age: None,
        grace_period: None,
        late_effects: TTL,
    }
}

pub(super) fn pick<T: Copy, const N: usize>(rng: &mut Rng, values: [T; N]) -> T {
    values[rng.usize(..N)]
}

/// A duration on the scale of a round trip, of a renewal interval, or of several TTLs.
fn duration(rng: &mut Rng) -> Duration {
    let max = pick(rng, [10, 400, 3000]);
    MS(rng.u64(1..max))
}

fn rarely(rng: &mut Rng) -> Option<Duration> {
    (rng.u8(..4) == 0).then(|| duration(rng))
}
