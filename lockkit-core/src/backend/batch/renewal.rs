//! Combines the renewals of many claims into one request.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Lease, Renewal};
use crate::types::{Error, Result};
use crate::util::Mutex;

/// How long a batch stays open. The engine aligns renewal times, so they arrive in bursts.
const GATHER_FOR: Duration = Duration::from_millis(1);

/// A store that can renew several claims with one request. See [`RenewalBatcher`].
#[async_trait]
pub trait RenewBatch: Send + Sync + 'static {
    /// Identifies one claim in a batch, for example by its key and claim token.
    type Item: Send + 'static;

    /// The maximum number of claims in one request.
    const MAX_LEN: usize = 256;

    /// Extends the leases of `items` to `ttl`, under the same contract as
    /// [`Contender::renew`](crate::Contender::renew), and returns one entry per item, in order.
    ///
    /// `None` means that the claim was not confirmed, for whatever reason. It is then renewed
    /// individually, so this request may skip claims that would block it.
    ///
    /// # Errors
    /// A retryable error fails the renewal of all items. After any other error, they are renewed
    /// individually.
    ///
    /// # Cancel safety
    /// The call runs to completion, and must return within about `timeout`.
    async fn renew_batch(
        &self,
        items: &[Self::Item],
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Vec<Option<Lease>>>;
}

/// Combines concurrent renewals that have the same TTL into calls to [`RenewBatch`].
///
/// A backend keeps one per client and calls [`renew`](Self::renew) from
/// [`Contender::renew`](crate::Contender::renew). A batch can only confirm a claim: the individual
/// renewal alone decides that a claim is gone.
pub struct RenewalBatcher<S: RenewBatch> {
    store: Arc<S>,
    open: Arc<Mutex<HashMap<Duration, Batch<S::Item>>>>,
}

type Reply = oneshot::Sender<Result<Option<Lease>, Arc<Error>>>;

/// The renewals of one TTL that have not been sent yet.
struct Batch<T> {
    items: Vec<T>,
    replies: Vec<Reply>,
    /// The latest deadline of any item.
    deadline: Instant,
}

impl<S: RenewBatch> RenewalBatcher<S> {
    /// Creates a batcher. It starts no task until a renewal is due.
    pub fn new(store: S) -> Self {
        Self { store: Arc::new(store), open: Arc::default() }
    }

    /// Renews `item` as part of a batch. If no other renewal is due, or the batch does not confirm
    /// the claim, calls `individually` with the rest of `timeout`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the batch fails or times out, or the error of `individually`.
    ///
    /// # Cancel safety
    /// If this call is cancelled, the batch may still renew the claim.
    pub async fn renew<F: Future<Output = Result<Renewal>>>(
        &self,
        item: S::Item,
        ttl: Duration,
        timeout: Duration,
        individually: impl FnOnce(Duration) -> F,
    ) -> Result<Renewal> {
        let deadline = Instant::now() + timeout;
        match tokio::time::timeout_at(deadline, self.enqueue(item, ttl, deadline)).await {
            Ok(Ok(Ok(Some(lease)))) => Ok(Renewal::Extended(lease)),
            Ok(Ok(Err(cause))) => {
                Err(Error::unavailable("a batch of renewals failed").with_source(cause))
            }
            // Boxed to keep the futures of batched renewals small.
            Ok(_) => Box::pin(individually(time_until(deadline))).await,
            Err(_) => Err(Error::unavailable(format!(
                "a batch of renewals timed out: no response within {timeout:?}"
            ))),
        }
    }

    fn enqueue(
        &self,
        item: S::Item,
        ttl: Duration,
        deadline: Instant,
    ) -> oneshot::Receiver<Result<Option<Lease>, Arc<Error>>> {
        let (reply, response) = oneshot::channel();
        let mut open = self.open.lock();
        let batch = open.entry(ttl).or_insert_with(|| {
            self.send_after_gathering(ttl);
            Batch { items: Vec::new(), replies: Vec::new(), deadline }
        });
        batch.items.push(item);
        batch.replies.push(reply);
        batch.deadline = batch.deadline.max(deadline);
        if batch.items.len() >= S::MAX_LEN
            && let Some(batch) = open.remove(&ttl)
        {
            tokio::spawn(send(Arc::clone(&self.store), batch, ttl));
        }
        response
    }

    fn send_after_gathering(&self, ttl: Duration) {
        let (store, open) = (Arc::clone(&self.store), Arc::clone(&self.open));
        tokio::spawn(async move {
            tokio::time::sleep(GATHER_FOR).await;
            let batch = open.lock().remove(&ttl);
            if let Some(batch) = batch {
                send(store, batch, ttl).await;
            }
        });
    }
}

/// Dropping a reply makes its claim renew individually.
async fn send<S: RenewBatch>(store: Arc<S>, batch: Batch<S::Item>, ttl: Duration) {
    let Batch { items, replies, deadline } = batch;
    if items.len() < 2 {
        return;
    }
    match store.renew_batch(&items, ttl, time_until(deadline)).await {
        // With any other length, a lease could be attributed to the wrong claim.
        Ok(leases) if leases.len() == replies.len() => {
            for (reply, lease) in replies.into_iter().zip(leases) {
                let _ = reply.send(Ok(lease));
            }
        }
        Err(error) if error.is_retryable() => {
            let error = Arc::new(error);
            for reply in replies {
                let _ = reply.send(Err(Arc::clone(&error)));
            }
        }
        _ => {}
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
}

impl<S: RenewBatch> fmt::Debug for RenewalBatcher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewalBatcher").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;
    use crate::types::BootInstant;

    const TTL: Duration = Duration::from_secs(9);

    type Respond = fn(&[u64], Duration) -> Result<Vec<Option<Lease>>>;

    /// Records the size of each batch.
    struct Store {
        batches: Mutex<Vec<usize>>,
        respond: Respond,
    }

    #[async_trait]
    impl RenewBatch for Store {
        type Item = u64;
        const MAX_LEN: usize = 4;

        async fn renew_batch(
            &self,
            items: &[u64],
            ttl: Duration,
            _: Duration,
        ) -> Result<Vec<Option<Lease>>> {
            self.batches.lock().push(items.len());
            (self.respond)(items, ttl)
        }
    }

    fn confirm_even(items: &[u64], ttl: Duration) -> Result<Vec<Option<Lease>>> {
        let lease = |n: &u64| n.is_multiple_of(2).then(|| Lease::new(BootInstant::now(), ttl));
        Ok(items.iter().map(lease).collect())
    }

    /// Renews item `n` with `ttls[n]`. Returns one letter per item (confirmed by a `b`atch, renewed
    /// `i`ndividually, or an `e`rror) and the batch sizes.
    async fn renew(ttls: &[Duration], respond: Respond) -> (String, Vec<usize>) {
        let batcher = Arc::new(RenewalBatcher::new(Store { batches: Mutex::default(), respond }));
        let mut tasks = JoinSet::new();
        for (n, ttl) in (0..).zip(ttls.iter().copied()) {
            let batcher = Arc::clone(&batcher);
            tasks.spawn(async move {
                match batcher.renew(n, ttl, TTL / 6, |_| async { Ok(Renewal::Gone) }).await {
                    Ok(Renewal::Extended(lease)) => {
                        assert_eq!(lease.ttl, ttl);
                        (n, 'b')
                    }
                    Ok(Renewal::Gone) => (n, 'i'),
                    Err(_) => (n, 'e'),
                }
            });
        }
        let mut results = tasks.join_all().await;
        results.sort_unstable();
        let batches = batcher.store.batches.lock().clone();
        (results.into_iter().map(|(_, letter)| letter).collect(), batches)
    }

    #[tokio::test(start_paused = true)]
    async fn unconfirmed_and_lone_claims_are_renewed_individually() {
        assert_eq!(renew(&[TTL; 6], confirm_even).await, ("bibibi".into(), vec![4, 2]));
        assert_eq!(renew(&[TTL], confirm_even).await, ("i".into(), vec![]));
    }

    #[tokio::test(start_paused = true)]
    async fn claims_with_different_ttls_are_not_combined() {
        let ttls = [TTL, TTL, TTL * 2, TTL * 2];
        assert_eq!(renew(&ttls, confirm_even).await, ("bibi".into(), vec![2, 2]));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_retryable_error_fails_the_whole_batch() {
        assert_eq!(renew(&[TTL; 2], |_, _| Err(Error::unavailable("down"))).await.0, "ee");
        assert_eq!(renew(&[TTL; 2], |_, _| Err(Error::permission("denied"))).await.0, "ii");
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_of_the_wrong_length_confirms_nothing() {
        assert_eq!(renew(&[TTL; 2], |items, ttl| confirm_even(&items[..1], ttl)).await.0, "ii");
    }
}
