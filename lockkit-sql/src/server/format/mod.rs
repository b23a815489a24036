//! The stored format: schemas, encodings and the statements that maintain them.
//!
//! Their meaning is FROZEN, because clients of different lockkit versions share one table.

pub(crate) mod advisory_key;
pub(crate) mod barrier;
pub(crate) mod batch;
pub(crate) mod dialect;
pub(crate) mod hex;
pub(crate) mod long_poll;
pub(crate) mod raw_name;
pub(crate) mod read_many;
pub(crate) mod schema;
pub(crate) mod sequence;
pub(crate) mod session;
pub(crate) mod sightings;
pub(crate) mod statement;
pub(crate) mod table;
pub(crate) mod version;
pub(crate) mod watermark;
