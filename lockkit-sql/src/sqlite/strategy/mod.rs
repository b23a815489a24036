//! The locking strategies: how a claim is acquired, renewed and released.

mod intent;
pub(crate) mod renewal;
pub(crate) mod row_claim;
mod table;
mod version;
