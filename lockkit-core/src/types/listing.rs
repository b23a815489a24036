//! Paginated listing of held keys.

use std::fmt;

use super::{Key, encoding};
use crate::util::redact_bytes;

/// One page of held keys, returned by [`list`](crate::DistributedLock::list).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Page {
    /// The keys, without duplicates.
    pub keys: Vec<Key>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<Cursor>,
}

impl Page {
    /// Creates a page.
    pub fn new(keys: Vec<Key>, next: Option<Cursor>) -> Self {
        Self { keys, next }
    }

    /// Creates a page from a scan in key order. `scanned` contains each name and whether it is
    /// held. If it has `limit` entries, the page gets a cursor because more may follow.
    pub fn in_order(scanned: Vec<(String, bool)>, limit: usize) -> Self {
        // Appending a zero byte gives the smallest name after the last one.
        let last = if scanned.len() >= limit { scanned.last() } else { None };
        let next = last.map(|(name, _)| Cursor::new([name.as_bytes(), &[0]].concat()));
        let held = scanned.into_iter().filter(|(_, held)| *held);
        // Names that are not valid keys were written by another application.
        Self::new(held.filter_map(|(name, _)| Key::new(name).ok()).collect(), next)
    }
}

/// An opaque position in a listing. It is valid only for the backend that returned it.
#[derive(Clone, PartialEq, Eq)]
pub struct Cursor(Vec<u8>);

impl Cursor {
    /// Creates a cursor from backend-specific bytes.
    pub fn new(position: impl Into<Vec<u8>>) -> Self {
        Self(position.into())
    }

    /// Returns the backend-specific bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Most positions are a key.
        f.debug_tuple("Cursor").field(&redact_bytes(&self.0)).finish()
    }
}

/// Returns a prefix common to the [encoded forms](encoding) of all names that start with `prefix`.
///
/// It may also match other names. In particular, it is empty if `prefix` consists only of dots,
/// because all-dot names are encoded differently.
pub fn stored_prefix(prefix: &str) -> String {
    if prefix.bytes().all(|byte| byte == b'.') {
        String::new()
    } else {
        encoding::encode(prefix).into_owned()
    }
}

/// Returns the exclusive upper bound of a range scan for `prefix`, which must not contain `0xFF`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.split_last() {
        Some((last, rest)) => [rest, &[last.saturating_add(1)]].concat(),
        None => vec![0xFF],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_full_page_has_a_cursor() {
        let scanned = vec![("a".to_owned(), true), ("b".to_owned(), false)];
        let page = Page::in_order(scanned.clone(), 2);
        assert_eq!(page.keys, [Key::new("a").unwrap()]);
        assert_eq!(page.next, Some(Cursor::new("b\0")));
        assert_eq!(Page::in_order(scanned, 3).next, None);
    }

    proptest! {
        #[test]
        fn the_scan_range_covers_all_names_with_the_prefix(prefix in "[.a\u{e9} ]{0,3}", rest in ".{0,3}") {
            let name = format!("{prefix}{rest}");
            let stored = encoding::encode(&name).into_owned();
            prop_assert!(stored.starts_with(&stored_prefix(&prefix)));
            for (prefix, whole) in [(prefix.as_str(), &name), (&stored_prefix(&prefix), &stored)] {
                let behind = prefix_end(prefix.as_bytes());
                prop_assert!(prefix.as_bytes() <= whole.as_bytes() && whole.as_bytes() < &behind[..]);
            }
        }
    }
}
