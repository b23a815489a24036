//! Two ways to distinguish a dead connection from a slow store, without giving up a request that
//! may still get a response: send a copy of the request, or a probe, on another connection.
//!
//! Elapsed time is never evidence that a request failed, and neither is a probe that could not have
//! seen the request.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::types::BootInstant;

/// The most copies that [`race`] runs at once.
const MAX_COPIES: usize = 4;

/// The minimum time for which a response is still awaited after a successful probe.
const MIN_GRACE: Duration = Duration::from_millis(20);

/// A probe is repeated if its own connection has not responded for this many intervals.
const PROBE_INTERVALS: u32 = 3;

/// Runs `start(0)`. While that is pending, also runs `start(1)` after `delay`, and a further copy
/// after each `interval`. Returns the result of the first copy, or the success of a later one.
///
/// The two oldest copies are kept, because the store may be slow. The two newest are kept, because
/// an outage may just have ended.
///
/// Pass the [`hedge_delay`](crate::Deadline::hedge_delay) and the
/// [`op_timeout`](crate::Deadline::op_timeout) of the deadline. A later copy should fail without sending
/// anything unless [`Core::allows_copy`](crate::Core::allows_copy) returns `true`.
///
/// # Errors
/// The error of the first copy.
///
/// # Cancel safety
/// Drops all copies, as does returning.
pub async fn race<T, E, F: Future<Output = Result<T, E>>>(
    delay: Duration,
    interval: Duration,
    mut start: impl FnMut(u32) -> F,
) -> Result<T, E> {
    let mut first = Box::pin(start(0));
    let mut later: Vec<Pin<Box<F>>> = Vec::new();
    let mut timer = pin!(sleep(delay));
    let mut number = 0_u32;
    poll_fn(move |cx| {
        if let Poll::Ready(result) = first.as_mut().poll(cx) {
            return Poll::Ready(result);
        }
        while timer.as_mut().poll(cx).is_ready() {
            timer.as_mut().reset(Instant::now() + interval.max(MIN_GRACE));
            if later.len() == MAX_COPIES - 1 {
                later.remove(1);
            }
            number = number.saturating_add(1);
            later.push(Box::pin(start(number)));
        }
        let mut index = 0;
        while let Some(copy) = later.get_mut(index) {
            match copy.as_mut().poll(cx) {
                Poll::Ready(Ok(value)) => return Poll::Ready(Ok(value)),
                Poll::Ready(Err(_)) => drop(later.remove(index)),
                Poll::Pending => index += 1,
            }
        }
        Poll::Pending
    })
    .await
}

/// What is known about whether a connection works.
#[derive(Debug, Default)]
pub struct Liveness {
    /// In nanoseconds of [`BootInstant`], so that a suspend counts as idle time.
    confirmed_at: AtomicU64,
    /// Concurrent requests share one probe.
    last_probe: tokio::sync::Mutex<Option<Probe>>,
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    started: BootInstant,
    finished: BootInstant,
    found_dead: bool,
}

impl Liveness {
    /// Records that the server has just responded on the connection.
    pub fn confirm(&self) {
        self.confirmed_at.store(BootInstant::now().as_nanos(), Ordering::Relaxed);
    }

    /// When the server last responded on the connection.
    pub fn confirmed_at(&self) -> BootInstant {
        BootInstant::from_nanos(self.confirmed_at.load(Ordering::Relaxed))
    }

    /// Completes once the connection has proved dead. Await it beside a request that was just sent.
    ///
    /// It runs `probe` after `delay`, and again after each `interval`. `probe` returns whether the
    /// store has responded on another connection. A slow store responds to the earlier request
    /// first, so a connection that is overtaken is dead. Silence alone proves nothing.
    ///
    /// # Cancel safety
    /// Drops the probe. Another request then starts its own.
    pub async fn found_dead<F: Future<Output = bool>>(
        &self,
        delay: Duration,
        interval: Duration,
        probe: impl Fn() -> F,
    ) {
        let sent = BootInstant::now();
        let interval = interval.max(MIN_GRACE);
        sleep(delay).await;
        loop {
            let due = BootInstant::now();
            let mut last_probe = self.last_probe.lock().await;
            let is_current = |last: &Probe| {
                last.started > sent + delay / 2
                    && (last.found_dead || last.finished + delay / 2 > due)
            };
            let found_dead = match last_probe.filter(is_current) {
                Some(last) => last.found_dead,
                None if self.confirmed_at() + delay > due => false,
                None => last_probe.insert(self.run(probe(), interval).await).found_dead,
            };
            drop(last_probe);
            if found_dead {
                return;
            }
            sleep(interval.saturating_sub(BootInstant::now().since(due))).await;
        }
    }

    async fn run(&self, probe: impl Future<Output = bool>, interval: Duration) -> Probe {
        let started = BootInstant::now();
        let is_reachable = timeout(interval * PROBE_INTERVALS, Box::pin(probe)).await == Ok(true);
        if is_reachable {
            // A server that has just resumed may serve its connections in any order.
            sleep(BootInstant::now().since(started).min(interval).max(MIN_GRACE)).await;
        }
        let found_dead = is_reachable && self.confirmed_at() < started;
        Probe { started, finished: BootInstant::now(), found_dead }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::AtomicU32;

    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// Races copies that take `millis(number)`, and returns the winner and the elapsed time.
    async fn winner(millis: fn(u32) -> u64) -> (u32, Duration) {
        let start = Instant::now();
        let copy = |number| async move {
            sleep(MS(millis(number))).await;
            Ok::<_, ()>(number)
        };
        (race(MS(500), MS(2000), copy).await.unwrap(), start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_is_not_given_up() {
        assert_eq!(winner(|_| 15_000).await, (0, MS(15_000)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_replaces_a_dead_request_also_on_a_slow_store() {
        const DEAD: u64 = 1_000_000;
        assert_eq!(winner(|n| if n == 0 { DEAD } else { 1 }).await, (1, MS(501)));
        assert_eq!(winner(|n| if n == 0 { DEAD } else { 9000 }).await, (1, MS(9500)));
        assert_eq!(winner(|n| if n < 8 { DEAD } else { 1 }).await, (8, MS(14_501)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_copy_does_not_fail_the_request() {
        let copy = |number| async move {
            if number > 0 {
                return Err("refused");
            }
            sleep(MS(3000)).await;
            Ok(())
        };
        assert_eq!(race(MS(500), MS(500), copy).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn silence_does_not_prove_a_connection_dead() {
        let liveness = Liveness::default();
        let silent = liveness.found_dead(MS(50), MS(200), pending);
        assert!(timeout(MS(10_000), silent).await.is_err());
        let refused = liveness.found_dead(MS(50), MS(200), || async { false });
        assert!(timeout(MS(10_000), refused).await.is_err());
    }

    #[tokio::test]
    async fn concurrent_requests_share_the_probe_that_overtakes_them() {
        let liveness = Liveness::default();
        let probes = AtomicU32::new(0);
        let probe = || async { probes.fetch_add(1, Ordering::Relaxed) < u32::MAX };
        let wait = || liveness.found_dead(MS(50), MS(200), probe);
        tokio::join!(wait(), wait(), wait());
        assert_eq!(probes.into_inner(), 1);
    }

    #[tokio::test]
    async fn a_connection_that_responds_during_the_probe_is_alive() {
        let liveness = Liveness::default();
        let probe = async {
            liveness.confirm();
            true
        };
        assert!(!liveness.run(probe, MS(200)).await.found_dead);
    }
}
