//! Acquires, renews and releases claims, either on a single primary or with Redlock.

pub(crate) mod redlock;
pub(crate) mod single;
