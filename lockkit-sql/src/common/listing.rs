//! The pages in which keys and watermarks are listed.

use std::ops::Range;

use lockkit_core::listing::prefix_end;
use lockkit_core::{Cursor, Key, Page};

/// The number of names that one request scans. For keys, that includes those that are not held, so a
/// page can be empty. An index of held keys would slow down every claim.
pub(crate) const PAGE_SIZE: usize = 500;

/// Returns the range of the names that start with `prefix` and have not been listed yet.
pub(crate) fn remaining_names(prefix: &str, from: Option<&Cursor>) -> Range<Vec<u8>> {
    from.map_or(prefix.as_bytes(), Cursor::as_bytes).to_vec()..prefix_end(prefix.as_bytes())
}

/// Converts the first [`PAGE_SIZE`] names of watermarks in a range, in ascending order.
pub(crate) fn page_of(names: &[Vec<u8>]) -> Page {
    // Names that are not valid keys were written by another application.
    let keys = names.iter().filter_map(|name| Key::new(std::str::from_utf8(name).ok()?).ok());
    // Appending a zero byte gives the smallest name after the last one.
    let last = if names.len() >= PAGE_SIZE { names.last() } else { None };
    Page::new(keys.collect(), last.map(|name| Cursor::new([name.as_slice(), &[0]].concat())))
}
