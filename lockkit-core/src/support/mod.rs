//! Building blocks for backends and for tools such as `lockkit`. Applications do not need them.
//!
//! A backend needs only [`DistributedLock`](crate::DistributedLock) and
//! [`ClaimOps`](crate::ClaimOps). Everything here is optional, and the built-in backends use nothing
//! else.
//!
//! # For backends
//! | To | Start with | Also |
//! | --- | --- | --- |
//! | Classify an error, and record whether its request took effect | [`BackendError`] | [`ErrorClass`], [`Outcome`] |
//! | Reject a claim without a request | [`rejected`] | |
//! | Share a connection, and reopen it on demand | [`ConnectionSlot`] | [`Core::handshake`](crate::Core::handshake), [`step_by_step`] |
//! | Detect and replace a dead connection | [`race`], [`Liveness`] | [`Core::allows_copy`](crate::Core::allows_copy) |
//! | Encrypt connections | `tls` (feature `tls`) | [`url::TlsFiles`](crate::url::TlsFiles) |
//! | Receive notifications while there are waiters | [`OnDemand`], [`keep_connected`] | [`Listener`], [`Reconnect`], [`Disconnect`], [`Backoff`], [`jitter`] |
//! | Serve the urgent requests of a pool first | [`RequestQueue`] | [`Rank`], [`QueuedRequest`] |
//! | Limit claims that each occupy a connection | [`ClaimPool`] | |
//! | Use connections on the caller's runtime | [`CallerRuntime`] | [`can_drive_connections`], [`unless_stalled`] |
//! | Renew many claims with one request | [`RenewalOps`] | [`RenewalBatcher`] |
//! | Acquire and release in batches | [`Batch`], [`Core::batcher`](crate::Core::batcher) | [`Batcher`], [`Pending`], [`BatchKind`], [`Batched`], [`BatchedBy`] |
//! | Warn about or refuse an unsafe deployment | [`Finding`], [`Core::report`](crate::Core::report) | [`Check`], [`Status`], [`Level`], [`Consequence`] |
//! | Grant no lock just after a restart or failover | [`GracePeriod`] | [`Incarnation`], [`Identity`], [`Survives`], [`Sighting`], [`SHORT_GRACE_PERIOD`] |
//! | Inspect many keys | [`inspect_each`] | |
//! | Store watermarks | [`read_in_order`] | [`DataLoss`] |
//! | Keep secrets out of messages | [`redact`] | [`redact_path`], [`may_be_secret`] |
//! | Read a configured file | [`read_file`] | [`check_file_size`], [`MAX_FILE_MIB`] |
//! | Lock, hash and format | [`Mutex`], [`fnv1a`], [`rounded`] | [`redis_slot`] |
//!
//! # For tools
//! | To | Use |
//! | --- | --- |
//! | Run a job that is not a future, such as a process | [`JobRun`] |
//! | Read the state of one job | [`job_status`], `latest_occurrence` (feature `schedule`) |
//! | Move to another store | [`copy_job_records`], [`record_fence_offset`], [`schedule_offset_check`] |

#[cfg(feature = "tls")]
pub mod tls;

pub use crate::api::{
    GracePeriod, SHORT_GRACE_PERIOD, inspect_each, record_fence_offset, schedule_offset_check,
};
pub use crate::backend::{
    BackendError, Batch, BatchKind, Batched, BatchedBy, Batcher, ClaimPool, ConnectionSlot,
    Disconnect, ErrorClass, Identity, Incarnation, Listener, Liveness, OnDemand, Outcome, Pending,
    Reconnect, RenewalBatcher, RenewalOps, Sighting, Survives, keep_connected, race, rejected,
    step_by_step,
};
pub use crate::driver::QueuedRequest;
pub use crate::ext::job::JobRun;
#[cfg(feature = "schedule")]
pub use crate::ext::job::calendar::latest_occurrence;
pub use crate::ext::job::record::copy_job_records;
pub use crate::ext::job::status::job_status;
pub use crate::machine::admission::{Rank, RequestQueue};
pub use crate::runtime::{CallerRuntime, can_drive_connections, unless_stalled};
pub use crate::types::{Check, Consequence, DataLoss, Finding, Level, Status};
pub use crate::util::{
    Backoff, MAX_FILE_MIB, Mutex, check_file_size, fnv1a, jitter, may_be_secret, read_file,
    read_in_order, redact, redact_path, rounded,
};

/// The hash slots of Redis Cluster.
pub mod redis_slot {
    pub use crate::fencing::redis_slot::{SLOTS, of, tag_for, tag_in};
}
