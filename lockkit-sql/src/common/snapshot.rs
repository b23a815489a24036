//! A snapshot of a key's claims, and whether they block a new claim. Times are nanoseconds on the
//! store's clock.

use std::time::Duration;

use lockkit_core::{Attempt, Error, Holder, Key, Mode, Result, Stage, Token, Wake, Which};

use crate::common::table::INTENT;

/// How many times an acquire attempt retries when its write is refused but the next snapshot shows the
/// key as free.
pub(crate) const MAX_ROUNDS: u32 = 3;

/// The unexpired claims of one key, grouped by mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeySnapshot {
    groups: Vec<ModeGroup>,
    now: i64,
}

/// The unexpired claims of one mode. `fence` (the fencing token), `token` (the claim token),
/// `label` and `since` (the grant time) describe the oldest claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ModeGroup {
    pub(crate) mode_code: i64,
    pub(crate) mode: Mode,
    pub(crate) claims: i64,
    pub(crate) first_expiry: i64,
    pub(crate) last_expiry: i64,
    pub(crate) fence: i64,
    pub(crate) token: Option<Token>,
    pub(crate) label: Option<String>,
    pub(crate) since: i64,
}

impl KeySnapshot {
    /// `groups` must be ordered by their oldest claims.
    pub(crate) fn new(groups: Vec<ModeGroup>, now: i64) -> Self {
        Self { groups, now }
    }

    /// The mode of an existing claim that is incompatible with `wanted`, if any.
    fn incompatible_mode(&self, wanted: Mode) -> Option<Mode> {
        self.groups.iter().map(|group| group.mode).find(|mode| !mode.is_compatible(wanted))
    }

    /// Whether existing claims block a claim of the mode `wanted`. This only predicts whether the
    /// acquire statement is worth sending; that statement makes the decision.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the key is in use in an incompatible mode.
    pub(crate) fn blocks(&self, key: &Key, wanted: Mode) -> Result<bool> {
        if let Some(other) = self.incompatible_mode(wanted) {
            return Err(Error::incompatible_modes(key, other, wanted));
        }
        Ok(self.free_in(wanted).is_some())
    }

    /// The time until the claims that block `wanted` expire, or `None` if there are none.
    pub(crate) fn free_in(&self, wanted: Mode) -> Option<Duration> {
        let end = |group: &ModeGroup| match wanted {
            Mode::Exclusive => (group.mode_code != INTENT).then_some(group.last_expiry),
            Mode::Shared => (group.mode != Mode::Shared).then_some(group.last_expiry),
            Mode::Permit { limit } => {
                (group.claims >= i64::from(limit.get())).then_some(group.first_expiry)
            }
            _ => Some(group.last_expiry),
        };
        let end = self.groups.iter().filter_map(end).max()?;
        Some(nanos_between(self.now, end))
    }

    /// Whether the claim is a waiting writer that must block new readers with an intent marker.
    pub(crate) fn needs_intent(&self, stage: Stage, wanted: Mode) -> bool {
        let is_read = |group: &ModeGroup| group.mode == Mode::Shared;
        stage != Stage::Try && wanted == Mode::Exclusive && self.groups.iter().any(is_read)
    }

    /// The result of an attempt that these claims block.
    pub(crate) fn busy(&self, wanted: Mode, wake: Wake) -> Attempt {
        Attempt::Busy { wake, holder: self.holder(), free_in: self.free_in(wanted) }
    }

    pub(crate) fn holder(&self) -> Option<Holder> {
        let held = || self.groups.iter().filter(|group| group.mode_code != INTENT);
        let oldest = held().min_by_key(|group| group.fence)?;
        let mut holder = Holder::new(oldest.mode);
        holder.fence = u64::try_from(oldest.fence).ok();
        holder.token = oldest.token;
        holder.label.clone_from(&oldest.label);
        holder.held_for = Some(nanos_between(oldest.since, self.now));
        holder.expires_in =
            held().map(|g| g.last_expiry).max().map(|end| nanos_between(self.now, end));
        holder.holders = held().map(|g| usize::try_from(g.claims).unwrap_or(0)).sum();
        Some(holder)
    }
}

/// Whether a forced release of `which` applies to the claim with this fencing token and claim
/// token.
pub(crate) fn is_selected(which: Which, fence: i64, token: Option<Token>) -> bool {
    match which {
        Which::Whoever => true,
        Which::Fence(wanted) => u64::try_from(fence) == Ok(wanted),
        Which::Token(wanted) => token == Some(wanted),
        _ => false,
    }
}

/// The time between two timestamps in nanoseconds, or zero if they are out of order.
pub(crate) fn nanos_between(earlier: i64, later: i64) -> Duration {
    Duration::from_nanos(u64::try_from(later.saturating_sub(earlier)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    fn permit(limit: u32) -> Mode {
        Mode::Permit { limit: NonZeroU32::new(limit).unwrap() }
    }

    fn group(mode_code: i64, claims: i64, first_expiry: i64, last_expiry: i64) -> ModeGroup {
        let mode = crate::common::table::decode_mode(mode_code).unwrap();
        let token = Some(Token::new());
        let fence = 7 - mode_code;
        let since = 10;
        ModeGroup {
            mode_code,
            mode,
            claims,
            first_expiry,
            last_expiry,
            fence,
            token,
            label: None,
            since,
        }
    }

    fn snapshot(groups: Vec<ModeGroup>) -> KeySnapshot {
        KeySnapshot { groups, now: 100 }
    }

    fn key() -> Key {
        Key::new("k").unwrap()
    }

    #[test]
    fn a_free_key_blocks_no_mode() {
        let empty = snapshot(vec![]);
        for mode in [Mode::Exclusive, Mode::Shared, permit(1)] {
            assert!(!empty.blocks(&key(), mode).unwrap());
        }
        assert_eq!(empty.holder(), None);
    }

    #[test]
    fn an_intent_marker_blocks_only_readers() {
        let snapshot = snapshot(vec![group(-1, 2, 200, 300), group(INTENT, 1, 900, 900)]);
        assert_eq!(snapshot.free_in(Mode::Exclusive), Some(Duration::from_nanos(200)));
        assert_eq!(snapshot.free_in(Mode::Shared), Some(Duration::from_nanos(800)));
        assert!(snapshot.blocks(&key(), permit(3)).is_err());
        let holder = snapshot.holder().unwrap();
        assert_eq!((holder.mode, holder.holders), (Mode::Shared, 2));
        assert_eq!(holder.expires_in, Some(Duration::from_nanos(200)));
        assert_eq!(holder.held_for, Some(Duration::from_nanos(90)));
    }

    #[test]
    fn permits_run_out_at_the_limit() {
        let snapshot = snapshot(vec![group(3, 3, 150, 400)]);
        assert_eq!(snapshot.free_in(permit(3)), Some(Duration::from_nanos(50)));
        let error = snapshot.blocks(&key(), permit(4)).unwrap_err().to_string();
        assert!(error.contains("permit of 3") && error.contains("permit of 4"), "{error}");
        let error = snapshot.blocks(&key(), Mode::Exclusive).unwrap_err().to_string();
        assert!(error.contains("permit of 3") && error.contains("exclusive"), "{error}");
    }
}
