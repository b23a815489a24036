//! One pass over the keys of a pool.
//!
//! After the first miss, each try is accompanied by a read of the following keys, and those that are held
//! are skipped. The read runs beside the try, so that it costs no time if most keys are free.

use std::collections::VecDeque;

use super::Pool;
use crate::api::{Administrator, DistributedLock, Guard};
use crate::types::{BootInstant, Key, Request, Result};

/// How many keys the first read has. It finds a free one in all but the busiest pools.
const FIRST_GROUP: usize = 16;
const LATER_GROUP: usize = 128;

/// The keys are identified by their indexes in the pool.
pub(super) struct Scan<'a, L: ?Sized> {
    pool: &'a Pool<'a, L>,
    deadline: BootInstant,
    /// The keys that a read has not found held.
    promising: VecDeque<usize>,
    unread: VecDeque<usize>,
    held: Vec<usize>,
    has_tried: bool,
    /// The size of the next read, or `None` if a read has failed.
    group: Option<usize>,
}

impl<'a, L: DistributedLock + ?Sized> Scan<'a, L> {
    /// Each request of the scan ends by `deadline`.
    pub(super) fn new(pool: &'a Pool<'a, L>, deadline: BootInstant) -> Self {
        Self {
            pool,
            deadline,
            promising: VecDeque::new(),
            unread: (0..pool.requests.len()).collect(),
            held: Vec::new(),
            has_tried: false,
            group: Some(FIRST_GROUP),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.promising.is_empty() && self.unread.is_empty()
    }

    /// Leaves out the remaining keys that `is_covered` selects.
    pub(super) fn skip(&mut self, is_covered: impl Fn(usize) -> bool) {
        self.promising.retain(|index| !is_covered(*index));
        self.unread.retain(|index| !is_covered(*index));
    }

    /// Returns the keys that were found held since the last call.
    pub(super) fn take_held(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.held)
    }

    /// Tries the next key, with the request that `as_try` returns. Returns `None` after the last key.
    pub(super) async fn try_next(
        &mut self,
        as_try: impl FnOnce(Request) -> Request,
    ) -> Option<(usize, Result<Guard>)> {
        let index = self.promising.pop_front().or_else(|| self.unread.pop_front())?;
        let acquire = self.pool.acquire(as_try(self.pool.requests[index].clone()), self.deadline);
        if !std::mem::replace(&mut self.has_tried, true) {
            return Some((index, acquire.await));
        }

        // Only a busy key has to wait for the read. Any other result ends both futures.
        let refusal = async {
            match acquire.await {
                Err(busy) if busy.is_busy() => Ok(busy),
                result => Err(result),
            }
        };
        let read = async {
            self.find_promising().await;
            Ok(())
        };
        let result = match tokio::try_join!(biased; refusal, read) {
            Ok((busy, ())) => Err(busy),
            Err(result) => result,
        };
        Some((index, result))
    }

    /// Reads keys until one may be free. After a failure, the scan tries them instead, which also shows
    /// the error if it matters.
    async fn find_promising(&mut self) {
        while self.promising.is_empty()
            && !self.unread.is_empty()
            && let Some(size) = self.group
        {
            let size = size.min(self.unread.len());
            let Some(held) = self.read(size).await else {
                self.group = None;
                return;
            };
            for (index, is_held) in self.unread.drain(..size).zip(held) {
                if is_held {
                    self.held.push(index);
                } else {
                    self.promising.push_back(index);
                }
            }
            self.group = Some(LATER_GROUP);
        }
    }

    /// Returns whether each of the next `size` keys is held.
    async fn read(&self, size: usize) -> Option<Vec<bool>> {
        let requests = self.unread.iter().take(size).map(|index| &self.pool.requests[*index]);
        let keys: Result<Vec<_>> = requests.map(|each| Key::from_arc(each.key.clone())).collect();
        let keys = keys.ok()?;
        let core = self.pool.lock.core();
        // A try waits for this client's own release, but a read can overtake it.
        let is_released = |key| core.client().queues.is_being_released(key);
        let released: Vec<_> = keys.iter().map(is_released).collect();
        let held = tokio::select! {
            biased;
            () = core.scheduler().sleep_until(self.deadline) => return None,
            held = Administrator::new(self.pool.lock).held(&keys) => held.ok()?,
        };
        Some(held.into_iter().zip(released).map(|(held, released)| held && !released).collect())
    }
}
