//! Notifications that prompt a waiter to try again.

use tokio::sync::watch;

use super::FenceOffset;

/// A notifier that wakes waiters. A backend keeps one per key or per predecessor in a queue.
#[derive(Debug)]
pub struct Bell(watch::Sender<()>);

impl Bell {
    /// Creates a notifier with no subscribers.
    pub fn new() -> Self {
        Self(watch::Sender::new(()))
    }

    /// Notifies all current subscribers.
    pub fn ring(&self) {
        // Without subscribers, this fails and costs nothing.
        let _ = self.0.send(());
    }

    /// Subscribes to future notifications. Call it *before* sending an attempt, so that a
    /// notification between the attempt and the wait is not missed.
    pub fn listen(&self) -> Wake {
        Wake { receiver: Some(self.0.subscribe()), ..Wake::never() }
    }

    /// Returns the number of subscribers.
    pub fn listeners(&self) -> usize {
        self.0.receiver_count()
    }
}

impl Default for Bell {
    fn default() -> Self {
        Self::new()
    }
}

/// A notification receiver, created by [`Bell::listen`].
///
/// Notifications are only hints. They can be spurious or lost, so waiters also poll.
#[derive(Debug)]
pub struct Wake {
    receiver: Option<watch::Receiver<()>>,
    for_one_claim: bool,
    blocks_others: bool,
    is_reliable: bool,
    predecessor: Option<u64>,
}

impl Wake {
    /// Creates a receiver that is never notified, for stores that only support polling.
    pub fn never() -> Self {
        Self {
            receiver: None,
            for_one_claim: false,
            blocks_others: false,
            is_reliable: false,
            predecessor: None,
        }
    }

    /// Marks notifications as addressed to this specific claim, which then retries immediately,
    /// regardless of its position in the client's local queue.
    ///
    /// Use this if the store may hand the lock to the claim, so that no other waiter could acquire
    /// it.
    #[must_use]
    pub fn for_one_claim(self) -> Self {
        Self { for_one_claim: true, ..self }
    }

    /// Like [`for_one_claim`](Self::for_one_claim), and the claim also polls regardless of its
    /// position in the client's local queue.
    ///
    /// Use this if the backend is not [fair](crate::Capabilities::fair), but the waiting claim has
    /// stored something that can block the waiters ahead of it.
    #[must_use]
    pub fn blocking_others(self) -> Self {
        Self { blocks_others: true, ..self.for_one_claim() }
    }

    /// Declares whether notifications are known to arrive, and the current holder sends one when it
    /// releases. A long wait then polls rarely, so the backend must notify if that stops being true.
    #[must_use]
    pub fn reliable_if(self, is_reliable: bool) -> Self {
        Self { is_reliable, ..self }
    }

    /// Declares that the store has placed this claim directly behind the one with the fencing token
    /// `predecessor`, so that no other claim can come between them. See
    /// [`ClaimOps::follow`](crate::ClaimOps::follow).
    #[must_use]
    pub fn behind(self, predecessor: Option<u64>) -> Self {
        Self { predecessor, ..self }
    }

    pub(crate) fn with_offset(self, offset: FenceOffset) -> Self {
        let predecessor = self.predecessor.and_then(|stored| offset.apply(stored).ok());
        self.behind(predecessor)
    }

    pub(crate) fn predecessor(&self) -> Option<u64> {
        self.predecessor
    }

    pub(crate) fn is_reliable(&self) -> bool {
        self.is_reliable && self.can_wake()
    }

    pub(crate) fn can_wake(&self) -> bool {
        self.receiver.is_some()
    }

    pub(crate) fn blocks_others(&self) -> bool {
        self.blocks_others
    }

    pub(crate) fn is_for_one_claim(&self) -> bool {
        self.for_one_claim
    }

    /// Waits until a notification arrives or the [`Bell`] is dropped.
    ///
    /// # Cancel safety
    /// Cancel-safe. The next call receives any pending notification.
    pub async fn woken(&mut self) {
        match &mut self.receiver {
            // A dropped notifier wakes the waiter once, because the key's state may have changed.
            Some(receiver) => {
                if receiver.changed().await.is_err() {
                    self.receiver = None;
                }
            }
            None => std::future::pending().await,
        }
    }
}
