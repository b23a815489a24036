//! Building blocks for backends and the command-line tool. Applications do not need them.

pub use crate::api::read_watermarks;
pub use crate::backend::{
    BackendError, Disconnect, ErrorClass, Outcome, Reconnect, RenewBatch, RenewalBatcher,
    RenewalOps, check_watermark, keep_connected, race, rejected,
};
pub use crate::ext::job::JobRun;
pub use crate::ext::job::record::copy_job_records;
pub use crate::runtime::{CallerRuntime, can_drive_connections, unless_stalled};
pub use crate::util::{Backoff, Mutex, jitter};
// Releases up to 0.1.4 have these items here.
#[doc(hidden)]
pub use crate::{Deadline, Priority, Watched, internal::*};
