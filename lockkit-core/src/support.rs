//! Building blocks that backends share. Applications do not need them.

pub use crate::backend::{
    BackendError, Disconnect, ErrorClass, Outcome, Reconnect, RenewBatch, RenewalBatcher,
    check_watermark, keep_connected, rejected,
};
pub use crate::runtime::{CallerRuntime, can_drive_connections, unless_stalled};
pub use crate::util::{Backoff, Mutex, jitter};
