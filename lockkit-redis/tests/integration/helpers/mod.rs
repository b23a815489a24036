//! Helpers that the test modules share.

pub(crate) mod multi_server;
pub(crate) mod single_server;
