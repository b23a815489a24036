//! A box that shortens the build.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::panic::RefUnwindSafe;

/// A box that is known to be `Send` and `Sync` without a look at its contents.
///
/// For `async_trait` methods, rustc proves these traits anew for every type that `self` can reach. For
/// the state of a client, that takes seconds. A trait object ends the search.
pub(crate) struct Opaque<T>(Box<dyn Borrow<T> + Send + Sync + RefUnwindSafe>);

impl<T: Send + Sync + RefUnwindSafe + 'static> Opaque<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Box::new(value))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}

impl<T: fmt::Debug> fmt::Debug for Opaque<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}
