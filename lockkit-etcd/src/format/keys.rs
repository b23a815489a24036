//! The names of a lock's keys.
//!
//! **Frozen.** Different versions of lockkit share a server, so golden tests pin every byte.
//!
//! Each claim has its own key under the lock's *base*, `prefix + encoded name + "/"`. Go's
//! `concurrency.Mutex` and `etcdctl lock` use the same layout, with a hexadecimal lease ID after
//! the base. The key name encodes the mode, so a transaction can test for a mode with a key range:
//!
//! - exclusive: `{base}{suffix}`
//! - shared: `{base}~s-{suffix}`
//! - one of N permits: `{base}~p{N}-{suffix}`
//!
//! The suffix only makes concurrent claims distinct, and is reused. A claim is identified by its
//! create revision and by the claim token in its value.
//!
//! Encoded names contain no slash, so the keys of one lock are never under the base of another. Raw
//! names can nest: the claims of `a/b` are under the base of `a`, where they count as exclusive
//! claims, as they do for Go's mutex. A claim belongs to the name before its last slash.
//!
//! lockkit's suffix is a random ID and a hexadecimal number. A key that instead ends with the
//! hexadecimal ID of its lease is a Go mutex if its value is empty, and otherwise an election
//! candidate.

use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use etcd_client::{GetOptions, SortOrder, SortTarget};
use lockkit_core::{Error, Key, Mode, Prefix, Result};

/// A byte that never occurs in a name, whether or not it is encoded.
const RESERVED_BYTE: u8 = 0xFF;

/// A key that belongs to no lock, for checking permissions.
pub(crate) fn probe_key(prefix: &Prefix) -> Vec<u8> {
    [prefix.as_bytes(), &[RESERVED_BYTE], b"probe"].concat()
}

/// The key of a watermark. It sorts after all claims, and is under the base of no lock.
pub(crate) fn watermark_key(prefix: &Prefix, name: &Key) -> Vec<u8> {
    [&watermark_prefix(prefix), name.encoded().as_bytes()].concat()
}

/// The part of a watermark's key that precedes its encoded name.
pub(crate) fn watermark_prefix(prefix: &Prefix) -> Vec<u8> {
    [prefix.as_bytes(), &[RESERVED_BYTE], b"watermark:"].concat()
}

/// Follows the prefix in the key of a linger record.
const LINGER_MARKER: &[u8] = b"\xFFlinger:";

/// The keys of one lock.
#[derive(Debug, Clone)]
pub(crate) struct Keys {
    base: Arc<[u8]>,
    prefix_len: usize,
}

impl Keys {
    pub(crate) fn new(prefix: &Prefix, key: &Key) -> Self {
        Self::of_stored_name(prefix, &key.encoded())
    }

    /// Uses `key` unchanged. Fails if its claims would look like readers or permits of another lock.
    pub(crate) fn raw(prefix: &Prefix, key: &Key) -> Result<Self> {
        let has = |marker: &&str| key.as_str().split('/').skip(1).any(|s| s.starts_with(marker));
        match [SHARED_MARKER, PERMIT_MARKER].into_iter().find(has) {
            Some(marker) => Err(Error::configuration(format!(
                "cannot store `{}` in etcd with `names=raw`: `/{marker}` marks the mode of a \
                 claim on the name before it",
                key.redacted()
            ))),
            None => Ok(Self::of_stored_name(prefix, key.as_str())),
        }
    }

    fn of_stored_name(prefix: &Prefix, name: &str) -> Self {
        let base = [prefix.as_bytes(), name.as_bytes(), b"/"].concat().into();
        Self { base, prefix_len: prefix.as_bytes().len() }
    }

    /// Whether `key` belongs to this lock, and not to a nested name or a longer prefix.
    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        let suffix = key.strip_prefix(&*self.base);
        suffix.is_some_and(|suffix| !suffix.contains(&b'/') && !suffix.contains(&RESERVED_BYTE))
    }

    fn with_suffix(&self, suffix: &str) -> Vec<u8> {
        [&self.base, suffix.as_bytes()].concat()
    }

    pub(crate) fn base(&self) -> &Arc<[u8]> {
        &self.base
    }

    /// The key of one claim.
    pub(crate) fn claim(&self, mode: Mode, suffix: &str) -> Vec<u8> {
        self.with_suffix(&format!("{}{suffix}", marker(mode)))
    }

    /// The range that contains all claims of the lock.
    pub(crate) fn all(&self) -> Range<Vec<u8>> {
        // `0` is the byte after `/`.
        let mut end = self.base.to_vec();
        end.pop();
        end.push(b'0');
        self.base.to_vec()..end
    }

    /// The options with which a read from [`base`](Self::base) returns the front of the queue.
    pub(crate) fn oldest_first(&self, limit: i64) -> GetOptions {
        GetOptions::new()
            .with_range(self.all().end)
            .with_sort(SortTarget::Create, SortOrder::Ascend)
            .with_limit(limit)
    }

    /// The key of the linger record of the claim with this key. It is under the base of no lock.
    pub(crate) fn linger_record(&self, claim: &[u8]) -> Vec<u8> {
        let rest = claim.get(self.prefix_len..).unwrap_or_default();
        [&self.base[..self.prefix_len], LINGER_MARKER, rest].concat()
    }

    /// The inverse of [`linger_record`](Self::linger_record).
    pub(crate) fn claim_of_linger_record(&self, record: &[u8]) -> Vec<u8> {
        let rest = record.get(self.prefix_len + LINGER_MARKER.len()..).unwrap_or_default();
        [&self.base[..self.prefix_len], rest].concat()
    }

    /// The range that contains the linger records of all claims of the lock.
    pub(crate) fn linger_records(&self) -> Range<Vec<u8>> {
        let all = self.all();
        self.linger_record(&all.start)..self.linger_record(&all.end)
    }

    /// The range of the keys with this mode marker.
    fn marked(&self, marker: &str) -> Range<Vec<u8>> {
        // `.` is the byte after `-`.
        let end = marker.strip_suffix('-').unwrap_or(marker);
        self.with_suffix(marker)..self.with_suffix(&format!("{end}."))
    }

    /// The ranges that must be empty for a claim of `mode` to join the queue.
    pub(crate) fn incompatible_ranges(&self, mode: Mode) -> Vec<Range<Vec<u8>>> {
        match mode {
            Mode::Permit { .. } => self.without(&marker(mode)),
            // Permits of any limit.
            _ => vec![self.with_suffix(PERMIT_MARKER)..self.with_suffix("~q")],
        }
    }

    /// The ranges of the claims that block a reader.
    pub(crate) fn writers(&self) -> Vec<Range<Vec<u8>>> {
        self.without(SHARED_MARKER)
    }

    fn without(&self, marker: &str) -> Vec<Range<Vec<u8>>> {
        let all = self.all();
        let marked = self.marked(marker);
        vec![all.start..marked.start, marked.end..all.end]
    }

    /// Parses the mode from a key name. Keys of other libraries count as exclusive.
    pub(crate) fn mode(&self, key: &[u8]) -> Mode {
        let suffix = key.strip_prefix(&*self.base).and_then(|s| std::str::from_utf8(s).ok());
        let marked = suffix.and_then(|suffix| suffix.strip_prefix('~')?.split_once('-'));
        match marked {
            Some(("s", _)) => Mode::Shared,
            Some((permit, _)) => {
                parse_limit(permit).map_or(Mode::Exclusive, |limit| Mode::Permit { limit })
            }
            None => Mode::Exclusive,
        }
    }
}

const SHARED_MARKER: &str = "~s-";
const PERMIT_MARKER: &str = "~p";

fn marker(mode: Mode) -> String {
    match mode {
        Mode::Shared => SHARED_MARKER.to_owned(),
        Mode::Permit { limit } => format!("{PERMIT_MARKER}{limit}-"),
        _ => String::new(),
    }
}

fn parse_limit(permit: &str) -> Option<NonZeroU32> {
    let digits = permit.strip_prefix('p')?;
    // Accept only the canonical form, because the range for `p3` does not include `p03`.
    digits.parse().ok().filter(|limit: &NonZeroU32| limit.to_string() == digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUFFIX: &str = "0123456789abcdef-0";

    fn keys(prefix: &str, name: &str) -> Keys {
        Keys::new(&Prefix::new(prefix).unwrap(), &Key::new(name).unwrap())
    }

    fn permit(limit: u32) -> Mode {
        Mode::Permit { limit: NonZeroU32::new(limit).unwrap() }
    }

    /// Frozen: other versions of lockkit and clients in other languages depend on these names.
    #[test]
    fn golden_names() {
        let keys = keys("lockkit:", "order/1 é");
        let base = "lockkit:order%2F1%20%C3%A9/";
        let name = |mode| String::from_utf8(keys.claim(mode, SUFFIX)).unwrap();
        assert_eq!(name(Mode::Exclusive), format!("{base}{SUFFIX}"));
        assert_eq!(name(Mode::Shared), format!("{base}~s-{SUFFIX}"));
        assert_eq!(name(permit(12)), format!("{base}~p12-{SUFFIX}"));
        let all = keys.all();
        assert_eq!(all.start, base.as_bytes());
        assert_eq!(all.end, b"lockkit:order%2F1%20%C3%A90");
        let claim = keys.claim(Mode::Shared, SUFFIX);
        let record = keys.linger_record(&claim);
        assert_eq!(record, b"lockkit:\xFFlinger:order%2F1%20%C3%A9/~s-0123456789abcdef-0");
        assert!(keys.linger_records().contains(&record));
        assert_eq!(keys.claim_of_linger_record(&record), claim);
    }

    #[test]
    fn empty_prefix_matches_the_layout_of_other_clients() {
        assert_eq!(keys("", "order:lock:1001").all().start, b"order:lock:1001/");
    }

    #[test]
    fn mode_is_parsed_from_the_key_name() {
        let keys = keys("p", "a");
        for mode in [Mode::Exclusive, Mode::Shared, permit(1), permit(u32::MAX)] {
            assert_eq!(keys.mode(&keys.claim(mode, SUFFIX)), mode);
        }
        for foreign in
            ["694d77aa9e38260f", "", "~", "~s", "~p0-x", "~p03-x", "~p+3-x", "~p-x", "~x-y"]
        {
            assert_eq!(keys.mode(&keys.with_suffix(foreign)), Mode::Exclusive, "{foreign}");
        }
    }

    #[test]
    fn ranges_select_the_expected_modes() {
        let keys = keys("p", "a");
        let within = |ranges: &[Range<Vec<u8>>], key: &[u8]| {
            ranges.iter().any(|range| range.start.as_slice() <= key && key < range.end.as_slice())
        };
        let modes = [Mode::Exclusive, Mode::Shared, permit(1), permit(2), permit(10), permit(21)];
        for mode in modes {
            for other in modes {
                let key = keys.claim(other, SUFFIX);
                assert!(within(&[keys.all()], &key));
                let expected = !mode.is_compatible(other);
                assert_eq!(
                    within(&keys.incompatible_ranges(mode), &key),
                    expected,
                    "{mode} {other}"
                );
            }
        }
        assert!(within(&keys.writers(), &keys.claim(Mode::Exclusive, SUFFIX)));
        assert!(within(&keys.writers(), &keys.with_suffix("694d77aa9e38260f")));
        assert!(!within(&keys.writers(), &keys.claim(Mode::Shared, SUFFIX)));
    }

    #[test]
    fn names_with_slashes_do_not_nest() {
        let b = keys("p", "a/b");
        let a = keys("p", "a");
        let inside = b.claim(Mode::Exclusive, SUFFIX);
        assert!(!(a.all().start <= inside && inside < a.all().end));
    }

    #[test]
    fn long_prefixes_are_refused() {
        assert!(Prefix::new(&"x".repeat(129)).is_err());
        assert!(Prefix::new("").is_ok());
    }
}
