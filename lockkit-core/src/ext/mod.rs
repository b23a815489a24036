//! [`LockExt`] and the recipes that it builds on `acquire`.

pub(crate) mod all;
pub(crate) mod any;
pub(crate) mod job;
pub(crate) mod lead;
mod lock_ext;
pub(crate) mod observer;
pub(crate) mod single_flight;
pub(crate) mod with;

pub use self::all::{AcquireAll, all};
pub use self::job::JobOutcome;
pub use self::job::status::{JobState, JobStatus};
#[cfg(feature = "schedule")]
pub use self::job::{
    calendar::{Occurrence, ScheduleOutcome},
    schedule::Schedule,
};
pub use self::lock_ext::LockExt;
pub use self::observer::Observer;
pub use self::single_flight::FillOptions;
use crate::types::{Error, Key, Mode, Request, Result};

/// Returns the key of a request for `recipe`, whose work must have only one caller at a time.
fn exclusive_key(request: &Request, recipe: &str) -> Result<Key> {
    if request.owner.is_some() || request.mode != Mode::Exclusive {
        return Err(Error::configuration(format!(
            "`{recipe}` needs an exclusive lock without an `owner`; otherwise several callers could \
             run the work at the same time"
        )));
    }
    if !request.min_hold.is_zero() {
        return Err(Error::configuration(format!(
            "`{recipe}` does not accept `min_hold`, which would block the retry of failed work"
        )));
    }
    request.check_lengths()?;
    Key::from_arc(request.key.clone())
}

/// Collects one item more than `limit` at most. That shows an excess, even in an endless iterator.
pub(crate) fn collect_bounded<T>(items: impl IntoIterator<Item = T>, limit: usize) -> Vec<T> {
    items.into_iter().take(limit + 1).collect()
}
