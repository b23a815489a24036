//! The range of a watermark.

use crate::types::{Error, Result};

/// Checks the value of a [watermark](crate::AdminOps::watermark), and converts it for a
/// signed column.
///
/// # Errors
/// [`Error::Configuration`] if `value` exceeds `i64::MAX`.
pub(crate) fn check_watermark(value: u64) -> Result<i64> {
    i64::try_from(value).map_err(|_| {
        Error::configuration(format!("the watermark {value} exceeds the maximum of {}", i64::MAX))
    })
}
