//! Observes the steps of a handshake that a driver runs as one future.
//!
//! The future is woken whenever its socket has received something, so each wake-up is a step.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::util::Mutex;

/// Records that a future was woken, and passes that on to its task.
#[derive(Default)]
struct Steps(Mutex<(bool, Option<Waker>)>);

impl Wake for Steps {
    fn wake(self: Arc<Self>) {
        let task = {
            let (woken, task) = &mut *self.0.lock();
            *woken = true;
            task.take()
        };
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// Awaits `future`, and calls `on_step` each time it has been woken. Returns `None` if it is not
/// woken for `limit`.
///
/// # Cancel safety
/// As cancel-safe as `future`.
pub async fn step_by_step<T>(
    future: impl Future<Output = T>,
    limit: Duration,
    on_step: impl Fn(),
) -> Option<T> {
    let steps = Arc::new(Steps::default());
    let waker = Waker::from(Arc::clone(&steps));
    let mut future = pin!(future);
    let mut silence = pin!(sleep(limit));
    poll_fn(|cx| {
        let (woken, _) = std::mem::replace(&mut *steps.0.lock(), (false, Some(cx.waker().clone())));
        if woken {
            on_step();
            silence.as_mut().reset(Instant::now() + limit);
        }
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => silence.as_mut().poll(cx).map(|()| None),
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn each_step_has_its_own_time() {
        let steps = Cell::new(0);
        let handshake = async {
            for _ in 0..12 {
                sleep(SECOND).await;
            }
        };
        let opened = step_by_step(handshake, SECOND * 2, || steps.set(steps.get() + 1)).await;
        assert_eq!((opened, steps.get()), (Some(()), 12));
    }

    #[tokio::test(start_paused = true)]
    async fn silence_ends_the_wait() {
        let start = Instant::now();
        let handshake = async {
            sleep(SECOND).await;
            std::future::pending::<()>().await;
        };
        assert_eq!(step_by_step(handshake, SECOND * 2, || ()).await, None);
        assert_eq!(start.elapsed(), SECOND * 3);
    }
}
