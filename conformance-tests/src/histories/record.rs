//! History records, and the line format in which workers send them to the parent.

use std::time::Duration;

use lockkit_core::{BootInstant, Mode};
use lockkit_measure::history::{Hold, OUTCOME_UNKNOWN};

/// The record of one lock cycle, from the acquire call to the release or failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockCycle {
    /// The zero-based index of the worker process.
    pub process: usize,
    /// The requested key.
    pub key: String,
    /// The requested mode.
    pub mode: Mode,
    /// When the acquire was called.
    pub requested_at: BootInstant,
    /// When the acquire returned.
    pub ended: BootInstant,
    /// The acquire timeout.
    pub limit: Duration,
    /// The result of the acquire.
    pub outcome: Outcome,
}

/// The result of an acquire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The lock was granted.
    Granted(Hold),
    /// The acquire failed with this [reason](lockkit_core::Error::reason).
    Refused(String),
}

/// Marks a completed cycle. Records need a prefix because the test harness also writes to stdout.
const PASS_PREFIX: &str = "PASS ";

/// Marks a cycle whose lock is still held.
const ACQUIRED_PREFIX: &str = "ACQUIRED ";

/// Marks the start of a release.
const RELEASING_PREFIX: &str = "RELEASING ";

impl LockCycle {
    /// Encodes a completed cycle. The key and the reasons must not contain spaces.
    pub(super) fn to_line(&self) -> String {
        let Self { key, mode, requested_at: asked, ended, limit, outcome, .. } = self;
        let head = format!(
            "{PASS_PREFIX}{key} {} {} {} {}",
            encode_mode(*mode),
            asked.as_nanos(),
            ended.as_nanos(),
            limit.as_millis()
        );
        let Hold { fence, held_interval: believed, deadline, loss } = match outcome {
            Outcome::Refused(reason) => return format!("{head} refused {reason}"),
            Outcome::Granted(hold) => hold,
        };
        let (from, until) = believed.unwrap_or((NEVER, NEVER));
        let (lost_at, kind) = loss.clone().unwrap_or((NEVER, "-".to_owned()));
        let [from, until, deadline, lost_at] =
            [from, until, *deadline, lost_at].map(|at| at.as_nanos().to_string());
        let fence = fence.map_or("-".to_owned(), |fence| fence.to_string());
        format!("{head} granted {fence} {from} {until} {deadline} {lost_at} {kind}")
    }

    /// Returns the line that a worker prints as soon as it holds the lock.
    pub(super) fn to_acquired_line(&self) -> String {
        self.to_line().replacen(PASS_PREFIX, ACQUIRED_PREFIX, 1)
    }

    /// Returns the line that a worker prints before it releases the lock.
    pub(super) fn to_releasing_line(&self) -> String {
        format!("{RELEASING_PREFIX}{} {}", self.key, self.requested_at.as_nanos())
    }

    /// Parses an output line of worker `process`. Returns `None` unless it is a completed cycle.
    pub(super) fn from_line(process: usize, line: &str) -> Option<Self> {
        Self::parse_after(PASS_PREFIX, process, line)
    }

    fn parse_after(prefix: &str, process: usize, line: &str) -> Option<Self> {
        let (_, record) = line.split_once(prefix)?;
        let fields: Vec<_> = record.split(' ').collect();
        let [key, mode, asked, ended, limit, ref rest @ ..] = fields[..] else { return None };
        let outcome = match *rest {
            ["refused", reason] => Outcome::Refused(reason.to_owned()),
            ["granted", fence, from, until, deadline, lost_at, kind] => {
                let from = parse_instant(from)?;
                let until = parse_instant(until)?;
                let lost_at = parse_instant(lost_at)?;
                Outcome::Granted(Hold {
                    fence: if fence == "-" { None } else { Some(fence.parse().ok()?) },
                    held_interval: (from != NEVER).then_some((from, until)),
                    deadline: parse_instant(deadline)?,
                    loss: (lost_at != NEVER).then(|| (lost_at, kind.to_owned())),
                })
            }
            _ => return None,
        };
        Some(Self {
            process,
            key: key.to_owned(),
            mode: decode_mode(mode)?,
            requested_at: parse_instant(asked)?,
            ended: parse_instant(ended)?,
            limit: Duration::from_millis(limit.parse().ok()?),
            outcome,
        })
    }

    /// Returns the holder's observations if the lock was granted.
    pub fn hold(&self) -> Option<&Hold> {
        match &self.outcome {
            Outcome::Granted(hold) => Some(hold),
            Outcome::Refused(_) => None,
        }
    }
}

/// The locks that a worker currently holds. If the worker is killed, the parent completes their
/// records.
#[derive(Debug, Default)]
pub(super) struct OpenHolds(Vec<LockCycle>);

impl OpenHolds {
    /// Applies an `ACQUIRED` or `RELEASING` line. Returns `false` for any other line.
    ///
    /// A worker can repeat the `ACQUIRED` line of a hold to report a renewed deadline.
    pub(super) fn track(&mut self, process: usize, line: &str) -> bool {
        if let Some(pass) = LockCycle::parse_after(ACQUIRED_PREFIX, process, line) {
            self.0.retain(|open| (&open.key, open.requested_at) != (&pass.key, pass.requested_at));
            self.0.push(pass);
            return true;
        }
        let Some((_, last)) = line.split_once(RELEASING_PREFIX) else { return false };
        self.0.retain(|pass| pass.to_releasing_line().strip_prefix(RELEASING_PREFIX) != Some(last));
        true
    }

    /// Completes the records of a worker that was killed at `at`. Each lock counts as held until
    /// the kill or its last reported deadline, whichever is earlier.
    pub(super) fn end_at(self, at: BootInstant) -> impl Iterator<Item = LockCycle> {
        self.0.into_iter().map(move |mut pass| {
            if let Outcome::Granted(hold) = &mut pass.outcome {
                let until = |(from, _)| (from, at.min(hold.deadline).max(from));
                hold.held_interval = hold.held_interval.map(until);
                hold.loss = Some((at, OUTCOME_UNKNOWN.to_owned()));
            }
            pass
        })
    }
}

/// Encodes a mode as one field. A permit is encoded as its limit.
fn encode_mode(mode: Mode) -> String {
    match mode {
        Mode::Permit { limit } => limit.to_string(),
        other => other.to_string(),
    }
}

fn decode_mode(text: &str) -> Option<Mode> {
    let known = [Mode::Exclusive, Mode::Shared].into_iter().find(|mode| mode.to_string() == text);
    known.or_else(|| Some(Mode::Permit { limit: text.parse().ok()? }))
}

const NEVER: BootInstant = BootInstant::from_nanos(0);

fn parse_instant(text: &str) -> Option<BootInstant> {
    text.parse().ok().map(BootInstant::from_nanos)
}

/// An interval in which a worker did not run, because it was paused or starved of CPU.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    /// The zero-based index of the worker process.
    pub process: usize,
    /// When a sleeping thread was due to wake up.
    pub from: BootInstant,
    /// When the thread actually woke up.
    pub to: BootInstant,
}

const STALL_PREFIX: &str = "STALL ";

impl Stall {
    /// Encodes the stall.
    pub(super) fn to_line(&self) -> String {
        format!("{STALL_PREFIX}{} {}", self.from.as_nanos(), self.to.as_nanos())
    }

    /// Parses an output line of worker `process`. Returns `None` unless it is a stall.
    pub(super) fn from_line(process: usize, line: &str) -> Option<Self> {
        let (from, to) = line.split_once(STALL_PREFIX)?.1.split_once(' ')?;
        Some(Self { process, from: parse_instant(from)?, to: parse_instant(to)? })
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    #[test]
    fn records_round_trip_through_the_line_format() {
        let at = BootInstant::from_nanos;
        let granted = |fence, believed, loss| {
            Outcome::Granted(Hold { fence, held_interval: believed, deadline: at(40), loss })
        };
        for (mode, outcome) in [
            (Mode::Exclusive, Outcome::Refused("timeout".to_owned())),
            (Mode::Permit { limit: NonZeroU32::MIN }, granted(None, None, None)),
            (
                Mode::Shared,
                granted(Some(7), Some((at(20), at(30))), Some((at(35), "gone".to_owned()))),
            ),
        ] {
            let pass = LockCycle {
                process: 3,
                key: "order:lock:1001".to_owned(),
                mode,
                requested_at: at(10),
                ended: at(20),
                limit: Duration::from_millis(5),
                outcome,
            };
            let line = format!("test child::child ... {}", pass.to_line());
            assert_eq!(LockCycle::from_line(3, &line), Some(pass));
        }
        let stall = Stall { process: 3, from: at(10), to: at(20) };
        assert_eq!(Stall::from_line(3, &stall.to_line()), Some(stall.clone()));
        assert_eq!(LockCycle::from_line(3, &stall.to_line()), None);
        assert_eq!(Stall::from_line(3, "running 1 test"), None);
    }

    #[test]
    fn open_holds_of_a_killed_worker_end_at_the_kill_or_the_deadline() {
        let at = BootInstant::from_nanos;
        let pass = |key: &str, asked| LockCycle {
            process: 3,
            key: key.to_owned(),
            mode: Mode::Exclusive,
            requested_at: at(asked),
            ended: at(20),
            limit: Duration::ZERO,
            outcome: Outcome::Granted(Hold {
                fence: Some(7),
                held_interval: Some((at(20), at(20))),
                deadline: at(40),
                loss: None,
            }),
        };
        for (killed, until) in [(30, 30), (50, 40)] {
            let mut held = OpenHolds::default();
            for pass in [pass("a", 10), pass("a", 10), pass("a", 11), pass("b", 11)] {
                assert!(held.track(3, &pass.to_acquired_line()));
            }
            assert!(held.track(3, &pass("a", 11).to_releasing_line()));
            assert!(held.track(3, &pass("b", 11).to_releasing_line()));
            assert!(
                !held.track(3, &pass("a", 10).to_line()),
                "a completed cycle must not be consumed"
            );
            let remaining: Vec<_> = held.end_at(at(killed)).collect();
            assert_eq!(remaining.len(), 1);
            assert_eq!((remaining[0].requested_at, remaining[0].key.as_str()), (at(10), "a"));
            let believed = remaining[0].hold().and_then(|hold| hold.held_interval);
            assert_eq!(believed, Some((at(20), at(until))));
        }
    }
}
