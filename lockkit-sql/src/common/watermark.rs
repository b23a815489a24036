//! Converts the results of the statements that read watermarks.

use lockkit_core::{Error, Result};

use super::table::TableName;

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
