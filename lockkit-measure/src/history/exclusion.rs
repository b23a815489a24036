//! Finds the grants of one key that violate mutual exclusion or the order of fencing tokens.

use lockkit_core::BootInstant;

/// A grant, with the interval in which no incompatible claim may be held.
#[derive(Debug)]
pub struct HeldInterval<T> {
    /// The caller's record of the grant.
    pub record: T,
    /// Whether the holder is a reader.
    pub is_shared: bool,
    /// The fencing token, if the backend issues them.
    pub fence: Option<u64>,
    /// The start of the hold.
    pub from: BootInstant,
    /// The end of the hold.
    pub until: BootInstant,
}

/// Returns each grant that overlaps an earlier one, as `(earlier, later)`. `grants` must be sorted
/// by start.
pub fn overlaps<T>(grants: &[HeldInterval<T>]) -> Vec<(&T, &T)> {
    conflicts(grants, |grant| grant.until, |earlier, later| later.from < earlier.until)
}

/// Returns each grant whose fencing token does not exceed that of an earlier one, as
/// `(earlier, later)`. `grants` must be sorted by start.
pub fn fences_out_of_order<T>(grants: &[HeldInterval<T>]) -> Vec<(&T, &T)> {
    conflicts(
        grants,
        |grant| grant.fence,
        |earlier, later| later.fence.is_some() && later.fence <= earlier.fence,
    )
}

/// Compares each grant with the earlier writer and the earlier reader of the highest `rank`. Readers
/// are compared only with writers, because they may overlap and get their tokens in any order.
fn conflicts<T, R: Ord>(
    grants: &[HeldInterval<T>],
    rank: impl Fn(&HeldInterval<T>) -> R,
    conflict: impl Fn(&HeldInterval<T>, &HeldInterval<T>) -> bool,
) -> Vec<(&T, &T)> {
    let mut found = Vec::new();
    let mut reader: Option<&HeldInterval<T>> = None;
    let mut writer = None;
    for grant in grants {
        let rivals = if grant.is_shared { [writer, None] } else { [writer, reader] };
        for earlier in rivals.into_iter().flatten() {
            if conflict(earlier, grant) {
                found.push((&earlier.record, &grant.record));
            }
        }

        let highest = if grant.is_shared { &mut reader } else { &mut writer };
        if highest.is_none_or(|earlier| rank(earlier) < rank(grant)) {
            *highest = Some(grant);
        }
    }
    found
}
