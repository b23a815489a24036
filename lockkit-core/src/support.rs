//! Building blocks for backends and the command-line tool. Applications do not need them.

pub use crate::api::read_watermarks;
#[doc(hidden)]
pub use crate::api::{Hint, record_fence_offset, schedule_offset_check};
pub use crate::backend::{
    BackendError, Disconnect, ErrorClass, Outcome, Reconnect, RenewBatch, RenewalBatcher,
    check_watermark, keep_connected, rejected,
};
#[doc(hidden)]
pub use crate::backend::{
    Batch, BatchCounter, BatchKind, Batched, BatchedBy, Batcher, ConnectionSlot, Deadline,
    Liveness, Pending, Watched, race, step_by_step,
};
#[doc(hidden)]
pub use crate::driver::QueuedRequest;
pub use crate::ext::job::JobRun;
#[cfg(feature = "schedule")]
#[doc(hidden)]
pub use crate::ext::job::calendar::latest_occurrence;
pub use crate::ext::job::record::copy_job_records;
#[doc(hidden)]
pub use crate::ext::job::status::job_status;
#[doc(hidden)]
pub use crate::machine::admission::{Priority, Rank, RequestQueue};
pub use crate::runtime::{CallerRuntime, can_drive_connections, unless_stalled};
#[doc(hidden)]
pub use crate::types::{Check, Consequence, Finding, Level, Status};
pub use crate::util::{Backoff, Mutex, jitter};
#[doc(hidden)]
pub use crate::util::{MAX_FILE_MIB, check_file_size, fnv1a, read_file, read_in_order, rounded};
