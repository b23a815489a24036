//! Distinguishes claims from the other keys in a lock's range. Those block the lock too, but belong
//! to a nested name or to an application, so they are never deleted.

use etcd_client::KeyValue;
use lockkit_core::Mode;

use super::{Keys, value};

/// The suffix of the benchmark baseline's key, which has an empty value.
pub(crate) const BASELINE_SUFFIX: &[u8] = b"bare";

/// Whether `kv` is a claim on this lock by lockkit, Go's `concurrency.Mutex` or `etcdctl lock`.
pub(crate) fn is_claim(keys: &Keys, kv: &KeyValue) -> bool {
    let has_claim_form = match kv.value() {
        [] => has_lease_suffix(kv) || suffix(kv) == BASELINE_SUFFIX,
        text => value::decode(text).is_some(),
    };
    keys.owns(kv.key()) && kv.lease() != 0 && has_claim_form
}

/// Whether `kv` is a candidate of etcd's election API, whose value is its proposal. A service registry
/// may store the same form, so such a key is shown as a holder, but is never deleted.
pub(crate) fn is_candidate(keys: &Keys, kv: &KeyValue) -> bool {
    keys.owns(kv.key()) && has_lease_suffix(kv) && !is_claim(keys, kv)
}

/// Whether `kv` holds or waits for this lock.
pub(crate) fn is_contender(keys: &Keys, kv: &KeyValue) -> bool {
    is_claim(keys, kv) || is_candidate(keys, kv)
}

/// Whether `kv` has a lease and a suffix that lockkit generates. Does not need the value.
pub(crate) fn has_lockkit_suffix(kv: &KeyValue) -> bool {
    let is_hex = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_hexdigit);
    let mut parts = suffix(kv).rsplit(|byte| *byte == b'-');
    let has_number = parts.next().is_some_and(is_hex);
    let has_series = parts.next().is_some_and(|series| series.len() == 16 && is_hex(series));
    kv.lease() != 0 && has_number && has_series
}

/// Whether `kv` has a lease, whose hexadecimal ID is its suffix. Does not need the value.
pub(crate) fn has_lease_suffix(kv: &KeyValue) -> bool {
    // Go formats a negative number with a sign.
    let sign = if kv.lease() < 0 { "-" } else { "" };
    kv.lease() != 0 && suffix(kv) == format!("{sign}{:x}", kv.lease().unsigned_abs()).as_bytes()
}

fn suffix(kv: &KeyValue) -> &[u8] {
    kv.key().rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

/// Whether `kv` was written again after its creation, as every lingering claim was.
pub(crate) fn has_moved(kv: &KeyValue) -> bool {
    kv.mod_revision() > kv.create_revision()
}

/// The keys of `queue`, which is sorted by create revision, that no older key blocks.
pub(crate) fn holders_in<'a>(keys: &Keys, queue: &'a [KeyValue]) -> &'a [KeyValue] {
    &queue[..count_holders(queue.iter().map(|kv| keys.mode(kv.key())))]
}

/// Counts the holders in a queue, given the modes of its claims from oldest to newest.
fn count_holders(modes: impl Iterator<Item = Mode>) -> usize {
    let mut modes = modes.peekable();
    match modes.peek().copied() {
        None => 0,
        Some(Mode::Shared) => modes.take_while(|mode| *mode == Mode::Shared).count(),
        Some(Mode::Permit { limit }) => {
            modes.count().min(usize::try_from(limit.get()).unwrap_or(usize::MAX))
        }
        Some(_) => 1,
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    #[test]
    fn holders_are_at_the_front_of_the_queue() {
        let permit = Mode::Permit { limit: NonZeroU32::new(2).unwrap() };
        let x = Mode::Exclusive;
        let s = Mode::Shared;
        let p = permit;
        for (queue, expected) in [
            (vec![], 0),
            (vec![x, x, s], 1),
            (vec![s, s, x, s], 2),
            (vec![p], 1),
            (vec![p, p, p], 2),
        ] {
            assert_eq!(count_holders(queue.clone().into_iter()), expected, "{queue:?}");
        }
    }
}
