//! One connection: opening it, and sending a request on it.
//!
//! Each layer of a request adds one thing: [`confirmation`] that replicas have the commit, [`demotion`] that
//! the server is still the primary, and [`connection`] the driver's protocol.

mod checked_write;
mod close_on_drop;
pub(crate) mod confirmation;
pub(crate) mod connection;
mod demotion;
pub(crate) mod mysql;
pub(crate) mod named_statements;
pub(crate) mod postgres;
pub(crate) mod probe;
pub(crate) mod refusal;
pub(crate) mod tls;
mod warnings;
