//! The lock trait, shared lock engine and in-memory backend of lockkit.
//!
//! Applications depend on the facade crate `lockkit` and call the methods of [`LockExt`]. Backends
//! implement [`DistributedLock`], [`ClaimOps`] and [`AdminOps`], with the help of [`support`].
//!
//! # Terms
//! - The *store* is the system that records locks, such as Redis or a database.
//! - A *claim* is one caller's use of a lock, from its first attempt to its release.
//! - The *engine*, accessed through [`Core`], implements waiting, deadlines, renewal, loss
//!   detection, release, re-entrancy and events for all backends.
//! - The *background runtime* is a process-wide tokio runtime on a dedicated thread. It runs
//!   retries, renewals and cleanup independently of the application's runtime.
//! - The *watchdog* is a second thread, which runs the timers for renewals and deadlines.

#![cfg_attr(docsrs, feature(doc_cfg))]

// Each line imports only from the lines below it:
//
//   support   building blocks for backends: TLS, and exports of the lines below
//   blocking, tower, memory, testing   adapters, the in-memory backend, test hooks
//   fencing   the statements with which a resource checks fencing tokens
//   ext       `LockExt` and its recipes
//   api       `DistributedLock`, `Core`, futures, guards, `AdminOps`
//   driver    runs each claim's state machine: requests, local queue, re-entrancy
//   events    delivery to subscribers and streams
//   runtime   background threads and timers
//   backend   `ClaimOps`, leases, notifications, URLs, credentials
//   machine   the claim life cycle and the admission policy, as pure state machines
//   types     plain data
//   util      mutex, backoff, redaction

mod api;
mod backend;
#[cfg(feature = "blocking")]
pub mod blocking;
mod driver;
mod events;
mod ext;
pub mod fencing;
mod machine;
mod memory;
mod runtime;
pub mod support;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "tower")]
pub mod tower;
mod types;
mod util;

pub use crate::api::{
    Acquire, Admin, AdminOps, Administrator, Baseline, Core, Descriptor, DistributedLock, Guard,
    Guards, Interrupted, Require, TryAcquire,
};
pub use crate::backend::{
    Attempt, Bell, Claim, ClaimOps, Contender, Credentials, CredentialsError, CredentialsProvider,
    Deadline, FenceOffset, Lease, Names, Renewal, Resumption, Settings, SharedLease, Wake, Watched,
    url,
};
pub use crate::events::{Events, Subscriber};
pub use crate::ext::{
    AcquireAll, FillOptions, JobOutcome, JobState, JobStatus, LockExt, Observer, all,
};
#[cfg(feature = "schedule")]
pub use crate::ext::{Occurrence, Schedule, ScheduleOutcome};
pub use crate::machine::admission::Priority;
pub use crate::memory::Memory;
pub use crate::runtime::{PerRuntime, on_background_runtime, until_handed_off};
pub use crate::types::{
    BootInstant, Capabilities, Capability, Clock, ClockSample, Consistency, Cursor, Error, Event,
    EventKind, Failover, Failure, Fencing, Holder, Key, LeaseKind, LossReason, Lost, Member, Mode,
    NotAcquired, OperationCounter, Owner, Page, Prefix, Released, Request, Result, Server, Stage,
    Subject, Token, Wait, Which, encoding, listing,
};
