//! Connects the [state machine](crate::machine) of each claim to time, threads and its backend.
//!
//! The caller's task polls the first attempt and the first release request *inline*, so an uncontended
//! lock needs no thread switch. A task on the background runtime sends all other requests, and takes
//! over an inline request that is slow or dropped. The watchdog thread delivers timeouts.
//!
//! Every state change goes through [`LiveClaim::update`]. Backend code never runs under its mutex.

mod acquire;
mod admission;
mod claim;
mod client;
mod exchange;
mod flights;
mod handle;
mod hold;
mod inline;
mod limit;
mod losses;
mod owners;
mod queue;
mod release;
mod request;
mod reservation;
mod task;
mod update;
mod watches;

pub(crate) use self::acquire::Collected;
pub use admission::QueuedRequest;
pub(crate) use claim::LiveClaim;
pub(crate) use client::Client;
pub(crate) use flights::FlightMember;
pub(crate) use handle::{ClaimHandle, HoldState};
pub(crate) use limit::HoldLimit;
pub(crate) use losses::Losses;
pub(crate) use reservation::Reservation;
pub(crate) use watches::KeyWatch;
