//! Helpers that do not depend on the rest of the crate.

mod backoff;
mod hash;
mod mutex;
mod redact;
pub(crate) mod waker;

pub use self::backoff::{Backoff, jitter};
pub(crate) use self::hash::BoundedMap;
pub use self::hash::fnv1a;
pub use self::mutex::Mutex;
pub use self::redact::shown;
