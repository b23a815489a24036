//! Helpers that do not depend on the rest of the crate.

mod backoff;
mod duration;
mod file;
mod hash;
mod in_order;
mod mutex;
mod opaque;
mod redact;
mod secret_names;
pub(crate) mod waker;

pub use self::backoff::{Backoff, jitter};
pub use self::duration::rounded;
pub use self::file::{MAX_FILE_MIB, check_file_size, read_file};
pub use self::hash::fnv1a;
pub(crate) use self::hash::{BoundedMap, fast_hash};
pub use self::in_order::read_in_order;
pub use self::mutex::Mutex;
pub(crate) use self::opaque::Opaque;
pub(crate) use self::redact::redact_bytes;
pub use self::redact::{redact, redact_input, redact_path};
pub(crate) use self::secret_names::is_password;
pub use self::secret_names::may_be_secret;
