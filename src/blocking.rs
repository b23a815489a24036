//! A synchronous version of the API.
//!
//! ```
//! let lock = lockkit::blocking::connect("memory:")?;
//! let fence = lock.with("order:lock:1001", |guard| guard.fence())?;
//! # assert!(fence.is_some());
//! # Ok::<(), lockkit::Error>(())
//! ```
//!
//! No async runtime is required. Calls from inside a runtime are allowed and block only the calling
//! thread. See [`Lock`] for details.

use lockkit_core::{Require, Result};

pub use lockkit_core::blocking::{Guard, Guards, Lock, Observer, all};

/// Creates a client for `url` and pings the backend.
///
/// # Errors
/// See the async [`connect`](crate::connect()).
pub fn connect(url: &str) -> Result<Lock> {
    connect_with(url, Require::nothing())
}

/// Like [`connect`], but rejects a backend that lacks a required capability.
///
/// # Errors
/// See the async [`connect_with`](crate::connect_with).
pub fn connect_with(url: &str, require: Require) -> Result<Lock> {
    let lock = crate::connect::open(url)?;
    require.enforce(lock.core())?;
    let core = lock.core().clone();
    let lock = Lock::new(lock);
    lock.ping()?;
    std::thread::sleep(core.short_grace_period_left().unwrap_or_default());
    Ok(lock)
}
