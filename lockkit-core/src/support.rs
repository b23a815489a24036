//! Building blocks for backends and the command-line tool. Applications do not need them.

pub use crate::api::read_watermarks;
pub use crate::backend::{
    BackendError, ClaimPool, Disconnect, ErrorClass, Outcome, Reconnect, RenewBatch,
    RenewalBatcher, RenewalOps, check_watermark, keep_connected, race, rejected,
};
pub use crate::ext::job::JobRun;
pub use crate::ext::job::record::copy_job_records;
pub use crate::runtime::{CallerRuntime, can_drive_connections, unless_stalled};
pub use crate::util::{Backoff, Mutex, jitter, redact, redact_path};

// Releases up to 0.1.4 have these items here.
#[cfg(feature = "schedule")]
#[doc(hidden)]
pub use crate::internal::latest_occurrence;
#[doc(hidden)]
pub use crate::internal::{
    Batch, BatchCounter, BatchKind, Batched, BatchedBy, Batcher, Check, ConnectionSlot,
    Consequence, Finding, Hint, Level, Liveness, MAX_FILE_MIB, Pending, QueuedRequest, Rank,
    RequestQueue, Status, check_file_size, fnv1a, job_status, read_file, read_in_order,
    record_fence_offset, rounded, schedule_offset_check, step_by_step,
};
#[doc(hidden)]
pub use crate::{Deadline, Priority, Watched};
