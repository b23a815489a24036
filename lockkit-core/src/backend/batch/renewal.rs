//! Combines the renewals of many claims into one request.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Batch, BatchCounter, BatchKind, Batched, BatchedBy, Batcher};
use crate::backend::{BackendError, Deadline, Lease, Outcome, Renewal};
use crate::types::{Error, Result};

/// A store that can renew several claims with one request. See [`RenewalBatcher`].
pub trait RenewalOps: Send + Sync + 'static {
    /// Identifies one claim in a batch, for example by its key and claim token.
    type Item: Send + 'static;

    /// The maximum number of claims in one request.
    const MAX_CLAIMS: usize = 256;

    /// Extends the leases of `items` to `ttl`, under the same contract as
    /// [`ClaimOps::renew`](crate::ClaimOps::renew), and returns one entry per item, in order.
    ///
    /// `None` means that the claim was not confirmed, for whatever reason. It is then renewed
    /// individually, so this request may skip claims that would block it.
    ///
    /// # Errors
    /// A retryable error fails the renewal of all items. After any other error, they are renewed
    /// individually.
    ///
    /// # Cancel safety
    /// The call runs to completion, and must return by about `deadline`.
    fn renew_all<'a>(
        &'a self,
        items: &'a [Self::Item],
        ttl: Duration,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Vec<Option<Lease>>>> + Send;
}

/// Combines concurrent renewals that have the same TTL into calls to [`RenewalOps`].
///
/// A backend keeps one per client and calls [`renew_by`](Self::renew_by) from
/// [`ClaimOps::renew`](crate::ClaimOps::renew). A batch can only confirm a claim: the individual
/// renewal alone decides that a claim is gone.
pub struct RenewalBatcher<S: RenewalOps>(Arc<Batcher<Renewals<S>>>);

impl<S: RenewalOps> RenewalBatcher<S> {
    /// Creates a batcher. It starts no task until a renewal is due.
    pub fn new(store: S) -> Self {
        Self::with_counter(store, BatchCounter::default())
    }

    pub(crate) fn with_counter(ops: S, counter: BatchCounter) -> Self {
        Self(Batcher::new(Renewals { ops, counter: counter.clone() }, counter))
    }

    /// Renews `item` as part of a batch. If no other renewal is due, or the batch does not confirm
    /// the claim, calls `individually`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the batch fails or times out, or the error of `individually`.
    ///
    /// # Cancel safety
    /// If this call is cancelled, the batch may still renew the claim.
    pub async fn renew_by<F: Future<Output = Result<Renewal>>>(
        &self,
        item: S::Item,
        ttl: Duration,
        deadline: Deadline,
        individually: impl FnOnce() -> F,
    ) -> Result<Renewal> {
        // Shared claims and permits of one key can be renewed together.
        match deadline.limit(self.0.submit(BatchKind::Renew(ttl), None, item, deadline)).await {
            Ok(Batched::Confirmed(lease)) => Ok(Renewal::Extended(lease)),
            // Boxed to keep the futures of batched renewals small.
            Ok(Batched::Unsettled) => Box::pin(individually()).await,
            Ok(Batched::Unknown(cause)) => Err(cause.context("a batch of renewals failed").into()),
            Err(_) => Err(Error::unavailable(format!(
                "a batch of renewals timed out: no response within {:.1?}",
                deadline.timeout()
            ))),
        }
    }
}

/// Adapts [`RenewalOps`] to the batcher.
struct Renewals<S> {
    ops: S,
    counter: BatchCounter,
}

impl<S: RenewalOps> Batch for Renewals<S> {
    type Item = S::Item;
    type Confirmation = Lease;
    type Code = ();

    const MAX_LEN: usize = S::MAX_CLAIMS;
    /// The engine aligns renewal times, and the watchdog thread starts them in bursts.
    const GATHER_FOR: Duration = Duration::from_millis(1);

    async fn send(
        &self,
        kind: BatchKind,
        items: Vec<S::Item>,
        deadline: Deadline,
    ) -> Result<Vec<BatchedBy<Self>>, BackendError<()>> {
        let count = items.len();
        let mut leases = Vec::new();
        if let BatchKind::Renew(ttl) = kind
            && (count > 1 || self.counter.ignores_pending())
        {
            match self.ops.renew_all(&items, ttl, deadline.for_batch()).await {
                Ok(confirmed) if confirmed.len() == count => leases = confirmed,
                Err(error) if error.is_retryable() => {
                    return Err(BackendError::from_error(&error, Outcome::Unknown));
                }
                // Unlike other requests, a renewal can be repeated whatever its effect was.
                _ => {}
            }
        }
        leases.resize(count, None);
        let result = |lease: Option<Lease>| lease.map_or(Batched::Unsettled, Batched::Confirmed);
        Ok(leases.into_iter().map(result).collect())
    }
}

impl<S: RenewalOps> fmt::Debug for RenewalBatcher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewalBatcher").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;
    use crate::types::BootInstant;
    use crate::util::Mutex;

    const TTL: Duration = Duration::from_secs(9);

    type Respond = fn(&[u64], Duration) -> Result<Vec<Option<Lease>>>;

    /// Records the size of each batch.
    struct Store {
        batches: Mutex<Vec<usize>>,
        respond: Respond,
    }

    impl RenewalOps for Store {
        type Item = u64;
        const MAX_CLAIMS: usize = 4;

        async fn renew_all(
            &self,
            items: &[u64],
            ttl: Duration,
            _: Deadline,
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
                let deadline = Deadline::new(TTL / 6, TTL / 6);
                match batcher.renew_by(n, ttl, deadline, || async { Ok(Renewal::Gone) }).await {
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
        let batches = batcher.0.store.ops.batches.lock().clone();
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
