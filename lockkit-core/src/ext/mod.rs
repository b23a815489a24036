//! [`LockExt`] and the recipes that it builds on `acquire`.

mod all;
pub(crate) mod lead;
mod lock_ext;
pub(crate) mod observer;
pub(crate) mod once;
pub(crate) mod with;

pub use self::all::{AcquireAll, all};
pub use self::lock_ext::LockExt;
pub use self::observer::Observer;
