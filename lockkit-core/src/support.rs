//! Building blocks for backends and the command-line tool. Applications do not need them.

pub use crate::api::{
    GracePeriod, SHORT_GRACE_PERIOD, possible_data_loss, read_watermarks, record_fence_offset,
    schedule_offset_check,
};
pub use crate::backend::{
    BackendError, Batch, BatchCounter, BatchKind, Batched, BatchedBy, Batcher, ClaimPool,
    ConnectionSlot, Disconnect, ErrorClass, Identity, Incarnation, Listener, Liveness, OnDemand,
    Outcome, Pending, Reconnect, RenewBatch, RenewalBatcher, RenewalOps, Sighting, Survives,
    check_watermark, keep_connected, race, rejected, step_by_step,
};
pub use crate::driver::QueuedRequest;
pub use crate::ext::job::JobRun;
#[cfg(feature = "schedule")]
pub use crate::ext::job::calendar::latest_occurrence;
pub use crate::ext::job::record::copy_job_records;
pub use crate::ext::job::status::job_status;
pub use crate::machine::admission::{Rank, RequestQueue};
pub use crate::runtime::{CallerRuntime, can_drive_connections, unless_stalled};
#[cfg(feature = "tls")]
pub use crate::tls;
pub use crate::types::{Check, Consequence, DataLoss, Finding, Level, Status};
pub use crate::util::{
    Backoff, MAX_FILE_MIB, Mutex, check_file_size, fnv1a, jitter, may_be_secret, read_file,
    read_in_order, redact, redact_path, rounded,
};

/// The hash slots of Redis Cluster.
pub mod redis_slot {
    pub use crate::fencing::redis_slot::{SLOTS, of, tag_for, tag_in};
}
