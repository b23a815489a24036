//! A blocking iterator over changes of a key's holder.

use super::Lock;
use crate::ext::observer::ObserverState;
use crate::types::{Holder, Result};

/// An infinite iterator that blocks until the holder of a key changes. It yields the same values as
/// [`Observer::next`](crate::Observer::next).
///
/// ```no_run
/// # use lockkit_core as lockkit;
/// # fn watch(lock: lockkit::blocking::Lock) -> lockkit::Result<()> {
/// for leader in lock.observe("scheduler:lock:leader") {
///     match leader? {
///         Some(holder) => println!("{holder}"),
///         None => println!("no leader"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "iterators are lazy and do nothing unless consumed"]
pub struct Observer {
    lock: Lock,
    state: ObserverState,
}

impl Observer {
    pub(super) fn new(lock: Lock, key: &str) -> Self {
        Self { lock, state: ObserverState::new(key) }
    }
}

impl Iterator for Observer {
    type Item = Result<Option<Holder>>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut state = self.state.clone();
        let response = self.lock.wait(move |lock| async move {
            let holder = state.next(&*lock).await;
            (state, holder)
        });
        Some(response.and_then(|(state, holder)| {
            self.state = state;
            holder
        }))
    }
}
