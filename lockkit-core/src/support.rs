//! Building blocks that backends share. Applications do not need them.

pub use crate::backend::{
    BackendError, Disconnect, ErrorClass, Outcome, Reconnect, RenewBatch, RenewalBatcher,
    keep_connected,
};
pub use crate::runtime::{CallerRuntime, can_drive_connections, unless_stalled};
pub use crate::util::{Backoff, Mutex, jitter};
