//! Runs an operation on all instances concurrently.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use lockkit_core::Deadline;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::instance::Instance;
use crate::client::node::ConnectionRole;
use crate::client::request::{Request, Response};
use crate::client::task;
use crate::error::BackendError;

/// The results of all instances, in order of arrival.
pub(crate) struct FanOut<T> {
    results: mpsc::UnboundedReceiver<(usize, Result<T, BackendError>)>,
    pending: Vec<bool>,
}

impl<T: Send + 'static> FanOut<T> {
    /// Spawns one task per instance, so that the caller need not wait for the slowest. The tasks
    /// run to completion even if the `FanOut` is dropped.
    ///
    /// Must be called in the context of the background runtime.
    pub(crate) fn new<F>(
        instances: &[Arc<Instance>],
        operation: impl Fn(Arc<Instance>) -> F,
    ) -> Self
    where
        F: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        let (sender, results) = mpsc::unbounded_channel();
        for (index, instance) in instances.iter().enumerate() {
            let sender = sender.clone();
            let request = operation(Arc::clone(instance));
            task::spawn(async move {
                let _ = sender.send((index, request.await));
            });
        }
        Self { results, pending: vec![true; instances.len()] }
    }

    /// Like [`new`](Self::new), for an operation that is safe to repeat. While the caller waits for an
    /// unresponsive instance, those that have failed are retried, because they may complete the majority.
    pub(crate) fn retrying<F>(
        instances: &[Arc<Instance>],
        deadline: Deadline,
        operation: impl Fn(Arc<Instance>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        let (sender, results) = mpsc::unbounded_channel();
        let operation = Arc::new(operation);
        // Each first request holds a receiver while it is pending.
        let first_requests = watch::Sender::new(());
        let receivers: Vec<_> = instances.iter().map(|_| first_requests.subscribe()).collect();
        for ((index, instance), pending) in instances.iter().cloned().enumerate().zip(receivers) {
            let sender = sender.clone();
            let operation = Arc::clone(&operation);
            let first_requests = first_requests.clone();
            task::spawn(async move {
                let mut result = operation(Arc::clone(&instance)).await;
                drop(pending);
                while result.as_ref().is_err_and(BackendError::is_retryable) {
                    let retry = async {
                        sleep(deadline.short_delay()).await;
                        operation(Arc::clone(&instance)).await
                    };
                    tokio::select! {
                        biased;
                        () = first_requests.closed() => break,
                        () = sender.closed() => break,
                        retried = retry => result = retried,
                    }
                }
                let _ = sender.send((index, result));
            });
        }
        Self { results, pending: vec![true; instances.len()] }
    }

    /// The next instance's index and result, or `None` after the last.
    pub(crate) async fn next(&mut self) -> Option<(usize, Result<T, BackendError>)> {
        let (index, result) = self.results.recv().await?;
        self.pending[index] = false;
        Some((index, result))
    }

    /// The indices of the instances whose results [`next`](Self::next) has not returned.
    pub(crate) fn pending(&self) -> impl Iterator<Item = usize> {
        self.pending.iter().enumerate().filter_map(|(index, pending)| pending.then_some(index))
    }
}

impl FanOut<Response> {
    /// Sends `request` once to each instance.
    pub(crate) fn call(instances: &[Arc<Instance>], request: &Request, deadline: Deadline) -> Self {
        Self::new(instances, |instance| {
            let request = request.clone();
            async move { instance.call(ConnectionRole::Background, &request, deadline).await }
        })
    }
}

pub(crate) fn majority(n: usize) -> usize {
    n / 2 + 1
}

/// The most frequent item and its count.
pub(crate) fn most_frequent<T: Eq + Hash + Copy>(
    items: impl Iterator<Item = T>,
) -> Option<(T, usize)> {
    let mut counts: HashMap<T, usize> = HashMap::new();
    for item in items {
        *counts.entry(item).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majorities_overlap() {
        for n in 3..=9 {
            assert!(2 * majority(n) > n && majority(n) < n);
        }
    }

    #[test]
    fn the_most_frequent_item_is_found() {
        assert_eq!(most_frequent([1, 2, 2, 3].into_iter()), Some((2, 2)));
        assert_eq!(most_frequent(std::iter::empty::<u8>()), None);
    }
}
