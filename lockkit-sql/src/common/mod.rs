//! Types and decisions that SQLite and the database servers share. Nothing here does I/O.

pub(crate) mod grant;
pub(crate) mod listing;
pub(crate) mod snapshot;
pub(crate) mod strategy;
pub(crate) mod table;
pub(crate) mod version;
pub(crate) mod watermark;
