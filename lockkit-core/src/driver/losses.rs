//! Waits for the first loss among many claims.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use super::{Client, HoldState};
use crate::types::{BootInstant, Lost};
use crate::util::Mutex;

/// Resolves when any of its claims is lost. A poll visits only the claims that have changed, unless
/// a deadline may have passed.
#[derive(Default)]
pub(crate) struct Losses {
    claims: Vec<Watched>,
    woken: Arc<Mutex<Woken>>,
    /// For each client, a time before which none of its claims expires. After a process pause, this
    /// future may be polled before the watchdog has woken it.
    earliest: Vec<(Arc<Client>, BootInstant)>,
}

struct Watched {
    state: HoldState,
    lost: Pin<Box<dyn Future<Output = Lost> + Send>>,
    waker: Waker,
}

#[derive(Default)]
struct Woken {
    indices: Vec<usize>,
    task: Option<Waker>,
}

struct ClaimWaker {
    index: usize,
    woken: Arc<Mutex<Woken>>,
}

impl Wake for ClaimWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = self.woken.lock();
        woken.indices.push(self.index);
        let task = woken.task.take();
        drop(woken);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl Losses {
    /// Adds a claim, with the future that reports its loss.
    pub(crate) fn push(
        &mut self,
        state: HoldState,
        lost: impl Future<Output = Lost> + Send + 'static,
    ) {
        let index = self.claims.len();
        let woken = Arc::clone(&self.woken);
        let waker = Waker::from(Arc::new(ClaimWaker { index, woken }));
        waker.wake_by_ref();
        self.claims.push(Watched { state, lost: Box::pin(lost), waker });
    }

    /// The indices of the claims to poll, in ascending order.
    fn take_due(&mut self, task: &Waker) -> Vec<usize> {
        let mut woken = self.woken.lock();
        let previous = woken.task.replace(task.clone());
        let mut due = std::mem::take(&mut woken.indices);
        drop(woken);
        drop(previous);
        if self.earliest.iter().any(|(client, at)| client.scheduler.now() >= *at) {
            self.earliest.clear();
            return (0..self.claims.len()).collect();
        }
        due.sort_unstable();
        due
    }
}

impl Future for Losses {
    type Output = Lost;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Lost> {
        let this = self.get_mut();
        for index in this.take_due(cx.waker()) {
            let Some(Watched { state, lost, waker }) = this.claims.get_mut(index) else { continue };
            if let Poll::Ready(lost) = lost.as_mut().poll(&mut Context::from_waker(waker)) {
                // A completed future must not be polled again.
                this.claims.clear();
                return Poll::Ready(lost);
            }
            let Some(deadline) = state.deadline() else { continue };
            let live = &state.live;
            match this.earliest.iter_mut().find(|(client, _)| Arc::ptr_eq(client, &live.client)) {
                Some((_, earliest)) => *earliest = deadline.min(*earliest),
                None => this.earliest.push((Arc::clone(&live.client), deadline)),
            }
        }
        Poll::Pending
    }
}
