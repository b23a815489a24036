//! The data stored in Redis, and the scripts that operate on it.
//!
//! The stored format is frozen, because different lockkit versions share a server. Golden tests
//! detect changes.
//!
//! Shared claims and permits are scored by expiry, so that removing the expired ones needs no scan.
//! A sorted set whose `info` key was deleted loses its holders, and is reported as unrelated data
//! until its last claim ends.
//!
//! `scripts/common.lua` lists the fields of each type. A shared claim or permit gets a fencing
//! token of at least the previous one plus one. A detached claim is stored like any other. A resume
//! replaces its claim token and label, and issues a fencing token if a string has none.

pub(crate) mod keys;
pub(crate) mod namespace;
pub(crate) mod records;
pub(crate) mod redisson;
pub(crate) mod reply;
pub(crate) mod scripts;
pub(crate) mod value;

pub(crate) use lockkit_core::support::redis_slot as slot;
