//! Converts the results of the statements that read and list watermarks.

use std::ops::Range;

use lockkit_core::listing::prefix_end;
use lockkit_core::{Cursor, Error, Key, Page, Result};

use super::table::TableName;

/// The maximum number of names that one request returns.
pub(crate) const PAGE_SIZE: usize = 500;

/// Returns the range of the names that start with `prefix` and have not been listed yet.
pub(crate) fn remaining_names(prefix: &str, from: Option<&Cursor>) -> Range<Vec<u8>> {
    from.map_or(prefix.as_bytes(), Cursor::as_bytes).to_vec()..prefix_end(prefix.as_bytes())
}

/// Converts the first [`PAGE_SIZE`] names of a range, in ascending order.
pub(crate) fn page_of(names: &[Vec<u8>]) -> Page {
    // Names that are not valid keys were written by another application.
    let keys = names.iter().filter_map(|name| Key::new(std::str::from_utf8(name).ok()?).ok());
    // Appending a zero byte gives the smallest name after the last one.
    let last = names.last().filter(|_| names.len() >= PAGE_SIZE);
    Page::new(keys.collect(), last.map(|name| Cursor::new([name.as_slice(), &[0]].concat())))
}

/// Returns the values of `count` names. `found` has the index and the value of each one that exists.
pub(crate) fn decode_values(
    table: &TableName,
    count: usize,
    found: impl Iterator<Item = (Option<i64>, Option<i64>)>,
) -> Result<Vec<u64>> {
    let mut values = vec![0; count];
    for (index, value) in found {
        let index = index.and_then(|index| usize::try_from(index).ok());
        let Some(slot) = index.and_then(|index| values.get_mut(index)) else {
            return Err(Error::unavailable("the database returned a watermark that was not read"));
        };
        *slot = table.decode_watermark(value)?;
    }
    Ok(values)
}
