//! The data stored in Redis, and the scripts that operate on it.
//!
//! The stored format is frozen, because different lockkit versions share a server. Golden tests
//! detect changes.

pub(crate) mod keys;
pub(crate) mod namespace;
pub(crate) mod redisson;
pub(crate) mod reply;
pub(crate) mod scripts;
pub(crate) mod slot;
pub(crate) mod value;
