//! Combines concurrent requests of one kind into one request to the store.
//!
//! **A batch never decides on a loss.** A request that it does not settle is sent individually, with the
//! same claim token. If a batch gets no response, the outcome of each member is unknown.
//!
//! There is no sender task, which would cost thread switches or depend on the caller's runtime.
//! The first member of the queue is the *leader*: it lets the tasks that are
//! ready join, and then sends the batch from its own future. The engine polls that future to
//! completion, and hands it off to the background runtime if its caller is slow.
//!
//! Acquires or releases form a batch once five are pending, and no request is delayed to fill one. On SQL,
//! a batch also shows which keys are busy, so it answers `try_acquire` too. On Redis and etcd, an acquire
//! of a busy key is repeated as a separate request, and `try_acquire` is never batched.

mod queue;
mod renewal;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::queue::{Member, Queue};
pub use self::renewal::{RenewalBatcher, RenewalOps};
use super::{BackendError, Deadline};
use crate::runtime::until_handed_off;
use crate::types::Key;
use crate::util::{Mutex, fnv1a};

/// A request is sent individually unless at least this many others are pending.
const MIN_PENDING: usize = 4;

thread_local! {
    static IS_DROPPING_GUARD: Cell<bool> = const { Cell::new(false) };
    static IS_POLLING_GROUP: Cell<bool> = const { Cell::new(false) };
}

/// What all members of a batch request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchKind {
    /// The first attempt of an exclusive claim with this TTL.
    Acquire(Duration),
    /// A renewal to this TTL.
    Renew(Duration),
    /// The release of an exclusive claim.
    Release,
}

/// The result of one member of a batch.
#[derive(Debug)]
pub enum Batched<T, C> {
    /// The request took effect, or the response shows that its key is busy.
    Confirmed(T),
    /// The request had no effect, and must be sent individually.
    Unsettled,
    /// The request may have taken effect, or may still do so.
    Unknown(BackendError<C>),
}

/// The result of one member of a batch of the store `S`.
pub type BatchedBy<S> = Batched<<S as Batch>::Confirmation, <S as Batch>::Code>;

/// A store that can serve several claims with one request.
pub trait Batch: Send + Sync + Sized + 'static {
    /// Describes one claim.
    type Item: Send + 'static;
    /// What a claim learns if the batch settles its request.
    type Confirmation: Send + 'static;
    /// The codes of the backend's errors.
    type Code: Clone + Send + 'static;

    /// The maximum number of claims in one request.
    const MAX_LEN: usize;
    /// Further requests wait and form a larger batch, but only until the engine hands one of them
    /// off as slow.
    const MAX_IN_FLIGHT: usize = usize::MAX;
    /// How long a leader waits for others. With zero, it only yields to the tasks that are ready.
    const GATHER_FOR: Duration = Duration::ZERO;
    /// Whether the store runs the individual requests of a task in order. The release of a dropped
    /// guard then joins no batch, because the task's next request could overtake it.
    const KEEPS_ORDER: bool = false;
    /// Whether a batch may have several members with the same key. Otherwise all but the first are sent
    /// individually.
    const ACCEPTS_REPEATED_KEYS: bool = false;

    /// Sends one request for `items`, and returns their results in the same order.
    ///
    /// # Errors
    /// An error with an unknown outcome is the result of every member. After any other error, they
    /// are sent individually.
    ///
    /// # Cancel safety
    /// The call runs to completion, and must return by about `deadline`.
    fn send(
        &self,
        kind: BatchKind,
        items: Vec<Self::Item>,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Vec<BatchedBy<Self>>, BackendError<Self::Code>>> + Send;
}

/// Counts the acquires and releases that were confirmed in a batch of several.
#[derive(Debug, Clone, Default)]
pub(crate) struct BatchCounter(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    confirmed: AtomicU64,
    /// Set by tests, so that a request of any kind is batched and counted, even if it is alone.
    ignores_pending: AtomicBool,
}

impl BatchCounter {
    #[cfg(feature = "testing")]
    pub(crate) fn get(&self) -> u64 {
        self.0.confirmed.load(Ordering::Relaxed)
    }

    fn ignores_pending(&self) -> bool {
        self.0.ignores_pending.load(Ordering::Relaxed)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn ignore_pending(&self) {
        self.0.ignores_pending.store(true, Ordering::Relaxed);
    }
}

/// Forms the batches of one store. [`Core::batcher`](crate::Core::batcher) creates it.
///
/// Call [`begin`](Self::begin) for each request that a batch could serve. If the result
/// [should batch](Pending::should_batch), [submit](Pending::submit) the request to it. Otherwise, or if
/// the batch leaves it [unsettled](Batched::Unsettled), send it individually with the same claim token.
/// A batch never decides that a claim is lost.
pub struct Batcher<S: Batch> {
    store: S,
    /// The requests that could be batched, including those that are sent individually.
    pending: AtomicUsize,
    queue: Mutex<Queue<S>>,
    counter: BatchCounter,
}

/// What a member of the queue is woken with.
enum Message<S: Batch> {
    /// The member leads the next batch, and then receives its result from this channel.
    Lead(Turn<S>, oneshot::Receiver<Self>),
    Done(BatchedBy<S>),
}

impl<S: Batch> Batcher<S> {
    pub(crate) fn new(store: S, counter: BatchCounter) -> Arc<Self> {
        Arc::new(Self { store, pending: AtomicUsize::new(0), queue: Mutex::default(), counter })
    }

    /// Counts a request as pending until the result is dropped, whether or not it joins a batch.
    pub fn begin(self: Arc<Self>) -> Pending<S> {
        let others = self.pending.fetch_add(1, Ordering::Relaxed);
        let must_go_first = S::KEEPS_ORDER && IS_DROPPING_GUARD.get();
        let is_busy =
            others >= MIN_PENDING || IS_POLLING_GROUP.get() || self.counter.ignores_pending();
        Pending { batcher: self, should_batch: is_busy && !must_go_first }
    }

    /// Sends `item` as part of a batch. Of the members with the same `key`, only one is sent.
    async fn submit(
        self: &Arc<Self>,
        kind: BatchKind,
        key: Option<&Key>,
        item: S::Item,
        deadline: Deadline,
    ) -> BatchedBy<S> {
        let (reply, mut response) = oneshot::channel();
        let key_hash = key.map(|key| fnv1a(key.as_str()));
        self.update(|queue| queue.push(Member { kind, key_hash, item, deadline, reply }));
        loop {
            let message = match until_handed_off(&mut response).await {
                Some(message) => message,
                None => {
                    self.update(Queue::mark_overdue);
                    (&mut response).await
                }
            };
            match message {
                Ok(Message::Done(result)) => return result,
                Ok(Message::Lead(turn, next)) => {
                    response = next;
                    // Boxed to keep the futures of the other members small.
                    Box::pin(turn.lead()).await;
                }
                Err(_) => {
                    let text = "a batch ended without a result; this is a bug in the backend";
                    return Batched::Unknown(BackendError::unknown(text));
                }
            }
        }
    }

    /// Applies `change`, and appoints a leader if the queue needs one.
    fn update<R>(self: &Arc<Self>, change: impl FnOnce(&mut Queue<S>) -> R) -> R {
        let mut queue = self.queue.lock();
        let result = change(&mut queue);
        let Some((leader, next)) = queue.appoint_leader() else { return result };
        let is_alone = queue.len() == 1;
        drop(queue);
        let turn = Turn { batcher: Arc::clone(self), is_alone, is_sending: false };
        // If the leader has been cancelled, dropping its turn appoints another.
        let _ = leader.send(Message::Lead(turn, next));
        result
    }

    async fn send(&self, members: Vec<Member<S>>) {
        let latest = members.iter().max_by_key(|member| member.deadline.end());
        let Some(&Member { kind, deadline, .. }) = latest else { return };
        let (items, replies): (Vec<_>, Vec<_>) =
            members.into_iter().map(|member| (member.item, member.reply)).unzip();
        let results = match self.store.send(kind, items, deadline).await {
            Ok(results) => results,
            Err(error) if error.is_in_doubt() => {
                replies.iter().map(|_| Batched::Unknown(error.clone())).collect()
            }
            Err(_) => replies.iter().map(|_| Batched::Unsettled).collect(),
        };
        // With any other length, a result could be attributed to the wrong claim.
        if results.len() != replies.len() {
            return;
        }
        let is_renewal = matches!(kind, BatchKind::Renew(_));
        if (results.len() > 1 && !is_renewal) || self.counter.ignores_pending() {
            let confirmed = results.iter().filter(|each| matches!(each, Batched::Confirmed(_)));
            self.counter.0.confirmed.fetch_add(confirmed.count() as u64, Ordering::Relaxed);
        }
        for (reply, result) in replies.into_iter().zip(results) {
            let _ = reply.send(Message::Done(result));
        }
    }
}

impl<S: Batch> fmt::Debug for Batcher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batcher").finish_non_exhaustive()
    }
}

/// A request that is pending. See [`Batcher::begin`].
#[derive(Debug)]
pub struct Pending<S: Batch> {
    batcher: Arc<Batcher<S>>,
    should_batch: bool,
}

impl<S: Batch> Pending<S> {
    /// Whether so many other requests are pending that this one should join a batch.
    pub fn should_batch(&self) -> bool {
        self.should_batch
    }

    /// Sends `item`, a request for `key`, as part of a batch. The engine enforces `deadline`.
    ///
    /// # Cancel safety
    /// If this call is cancelled, the request may still take effect.
    pub fn submit(
        &self,
        kind: BatchKind,
        key: &Key,
        item: S::Item,
        deadline: Deadline,
    ) -> impl Future<Output = BatchedBy<S>> {
        let unique_key = (!S::ACCEPTS_REPEATED_KEYS).then_some(key);
        self.batcher.submit(kind, unique_key, item, deadline)
    }
}

impl<S: Batch> Drop for Pending<S> {
    fn drop(&mut self) {
        self.batcher.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs `send`, which polls the release of a dropped guard and does not panic. See
/// [`Batch::KEEPS_ORDER`].
pub(crate) fn while_dropping_guard<R>(send: impl FnOnce() -> R) -> R {
    let before = IS_DROPPING_GUARD.replace(true);
    let result = send();
    IS_DROPPING_GUARD.set(before);
    result
}

/// Runs the `requests` of one call concurrently. If there are several, even the first joins a batch, so that
/// they need few connections.
pub(crate) async fn join_group<F: Future>(requests: Vec<F>) -> Vec<F::Output> {
    /// Restores the flag even after a panic.
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_POLLING_GROUP.set(self.0);
        }
    }

    let is_group = requests.len() > 1;
    let mut all = pin!(join_all(requests));
    poll_fn(|cx| {
        let _restore = Restore(IS_POLLING_GROUP.replace(is_group));
        all.as_mut().poll(cx)
    })
    .await
}

/// The right to form the next batch, and then that batch's place among those in flight.
struct Turn<S: Batch> {
    batcher: Arc<Batcher<S>>,
    is_alone: bool,
    is_sending: bool,
}

impl<S: Batch> Turn<S> {
    async fn lead(mut self) {
        if self.is_alone && S::GATHER_FOR.is_zero() {
            tokio::task::yield_now().await;
        } else if self.is_alone {
            tokio::time::sleep(S::GATHER_FOR).await;
        }
        self.is_sending = true;
        let (members, duplicates) = self.batcher.update(Queue::take_batch);
        for duplicate in duplicates {
            let _ = duplicate.reply.send(Message::Done(Batched::Unsettled));
        }
        let send = async move {
            self.batcher.send(members).await;
            drop(self);
        };
        FinishOnDrop(Some(Box::pin(send))).run().await;
    }
}

impl<S: Batch> Drop for Turn<S> {
    fn drop(&mut self) {
        self.batcher.update(if self.is_sending { Queue::finish_batch } else { Queue::resign });
    }
}

/// Continues a batch in a task if its leader is cancelled, because other members may have more time.
struct FinishOnDrop(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl FinishOnDrop {
    async fn run(mut self) {
        if let Some(send) = &mut self.0 {
            send.await;
        }
        self.0 = None;
    }
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        if let Some(send) = self.0.take()
            && !std::thread::panicking()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(send);
        }
    }
}
