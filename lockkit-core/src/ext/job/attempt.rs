//! A job's last attempt, packed into one watermark.
//!
//! **Frozen.** The start time is in the highest bits, followed by a flag for the end. A delayed
//! write therefore replaces neither an end nor a later attempt. Bit 0 is the lowest.
//!
//! | Bits | Field |
//! | --- | --- |
//! | 62 to 21 | The start in Unix milliseconds, which is at least one more than the previous attempt's |
//! | 20 | 1 if the attempt has ended |
//! | 19 to 0 | If it has not ended: the first 20 bits of its claim token |
//! | 19 to 11 | If it has ended: 0 for success, an exit code, or 256 for another failure |
//! | 10 to 0 | If it has ended: `d`, for a duration of `(d - 128 * s) << s` seconds, where `s = max(d / 128 - 1, 0)` in integer arithmetic |

use std::time::Duration;

use crate::types::Token;

/// The bits below the flag hold the fingerprint, or else the result and the duration.
const ENDED: u64 = 1 << 20;
const START_SHIFT: u32 = 21;
const MAX_START: u64 = (1 << 42) - 1;

const DURATION_BITS: u32 = 11;
const MANTISSA_BITS: u32 = 7;

/// The result of a failure without an exit code.
const FAILED: u64 = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Attempt {
    /// In Unix milliseconds.
    pub(super) start: u64,
    pub(super) progress: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// It is running for as long as this claim holds the key, and has crashed otherwise.
    Started(Fingerprint),
    Ended(Ending, Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Succeeded,
    /// With the exit code of a command.
    Failed(Option<u8>),
}

/// The first 20 bits of a claim token, which are the same in both stores of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint(u64);

impl From<Token> for Fingerprint {
    fn from(token: Token) -> Self {
        let [first, second, third, ..] = *token.as_bytes();
        Self(u64::from_be_bytes([0, 0, 0, 0, 0, first, second, third]) >> 4)
    }
}

impl Attempt {
    /// Returns an attempt that replaces `previous`, even if that is from a clock that was ahead.
    pub(super) fn after(previous: Option<Self>, now: u64, token: Token) -> Self {
        let earliest = previous.map_or(1, |previous| previous.start + 1);
        Self { start: now.max(earliest).min(MAX_START), progress: Progress::Started(token.into()) }
    }

    pub(super) fn has_succeeded(self) -> bool {
        matches!(self.progress, Progress::Ended(Ending::Succeeded, _))
    }

    pub(super) fn encode(self) -> u64 {
        let progress = match self.progress {
            Progress::Started(Fingerprint(bits)) => bits,
            Progress::Ended(ending, duration) => {
                let result = match ending {
                    Ending::Succeeded => 0,
                    Ending::Failed(None | Some(0)) => FAILED,
                    Ending::Failed(Some(code)) => code.into(),
                };
                ENDED | (result << DURATION_BITS) | encode_seconds(duration.as_secs())
            }
        };
        (self.start << START_SHIFT) | progress
    }

    pub(super) fn decode(value: u64) -> Option<Self> {
        let bits = value % ENDED;
        let progress = if value & ENDED == 0 {
            Progress::Started(Fingerprint(bits))
        } else {
            let ending = match bits >> DURATION_BITS {
                0 => Ending::Succeeded,
                result => Ending::Failed(result.try_into().ok()),
            };
            let seconds = decode_seconds(bits % (1 << DURATION_BITS));
            Progress::Ended(ending, Duration::from_secs(seconds))
        };
        (value != 0).then_some(Self { start: value >> START_SHIFT, progress })
    }
}

/// A floating-point number, which is exact up to 255 s, and otherwise within 1 % up to 48 days.
fn encode_seconds(seconds: u64) -> u64 {
    let shift = seconds.checked_ilog2().unwrap_or(0).saturating_sub(MANTISSA_BITS);
    let bits = (u64::from(shift) << MANTISSA_BITS) + (seconds >> shift);
    bits.min((1 << DURATION_BITS) - 1)
}

fn decode_seconds(bits: u64) -> u64 {
    let shift = (bits >> MANTISSA_BITS).saturating_sub(1);
    (bits - (shift << MANTISSA_BITS)) << shift
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ended(attempt: Attempt, ending: Ending, seconds: u64) -> Attempt {
        Attempt { progress: Progress::Ended(ending, Duration::from_secs(seconds)), ..attempt }
    }

    #[test]
    fn the_format_is_frozen() {
        let token = "abcdef0123456789abcdef0123456789".parse().unwrap();
        let attempt = Attempt::after(None, 0x1a0_0000_0001, token);
        assert_eq!(attempt.encode(), 0x3400_0000_002a_bcde);
        assert_eq!(ended(attempt, Ending::Succeeded, 41).encode(), 0x3400_0000_0030_0029);
        assert_eq!(ended(attempt, Ending::Failed(Some(3)), 3600).encode(), 0x3400_0000_0030_1ae1);
        assert_eq!(ended(attempt, Ending::Failed(None), u64::MAX).encode(), 0x3400_0000_0038_07ff);
    }

    proptest! {
        #[test]
        fn later_states_have_higher_values(
            [now, other_clock] in [1..MAX_START - 1, 1..u64::MAX],
            code in prop::option::of(1..=u8::MAX),
            seconds in 0..256_u64,
        ) {
            let started = Attempt::after(None, now, Token::new());
            let failed = ended(started, Ending::Failed(code), seconds);
            let states = [started, failed, Attempt::after(Some(failed), other_clock, Token::new())];
            prop_assert!(states.map(Attempt::encode).is_sorted_by(|a, b| a < b));
            for state in states {
                prop_assert!(i64::try_from(state.encode()).is_ok());
                prop_assert_eq!(Attempt::decode(state.encode()), Some(state));
            }
        }

        #[test]
        fn a_duration_is_accurate_to_one_percent(seconds in 0..48 * 86_400_u64) {
            prop_assert!(seconds - decode_seconds(encode_seconds(seconds)) <= seconds / 100);
        }
    }
}
