//! Watches the keys of pools without claiming them.
//!
//! The waiters of one client share one watch for each key. Its task reads the key, and then sleeps until
//! a notification or the next poll. If the key may be free, the task *offers* it, and the first waiter
//! to take the offer tries to acquire the key. The task never acquires, so a waiter that is no longer
//! polled takes no offer and blocks nothing.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::Client;
use crate::backend::{Claim, Contender, Deadline, Settings, Wake, Watched};
use crate::machine::admission::{Demand, Priority, Rank};
use crate::machine::queue::quiet_interval;
use crate::machine::timing;
use crate::types::{BootInstant, Error, Key, Result, Token};
use crate::util::{Backoff, Mutex, jitter};

/// A poll that only backs up notifications waits this long for each key of the pool, up to a limit.
const POLL_INTERVAL_PER_KEY: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The watches of one client.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    /// With the number of waiters that use each watch.
    by_key: Mutex<HashMap<Key, (usize, Arc<Watch>)>>,
    offered: Notify,
}

#[derive(Debug, Default)]
struct Watch {
    state: Mutex<State>,
    /// Notified when a waiter has tried the key.
    tried: Notify,
    unused: Notify,
}

#[derive(Debug, Default)]
struct State {
    is_running: bool,
    is_offered: bool,
    /// What the latest read or try has shown. `Ok` means that the key was busy.
    evidence: Option<Result<(), Arc<Error>>>,
    /// When that stops counting, because a read is overdue or has found the key free.
    outdated_at: Option<BootInstant>,
    holder: Option<Token>,
    /// When the key was last seen to have a new holder.
    changed_hands_at: Option<BootInstant>,
}

/// One waiter's use of the watch of a key. The watch ends with its last user.
#[derive(Debug)]
pub(crate) struct KeyWatch {
    client: Arc<Client>,
    key: Key,
    watch: Arc<Watch>,
}

impl Watches {
    /// Completes when a key is offered. Call it before looking for offers.
    pub(crate) fn offered(&self) -> Notified<'_> {
        self.offered.notified()
    }
}

impl Watch {
    fn record(&self, now: BootInstant, evidence: Result<Option<Token>, Arc<Error>>) {
        let mut state = self.state.lock();
        if let Ok(Some(holder)) = evidence
            && state.holder.replace(holder).is_some_and(|previous| previous != holder)
        {
            state.changed_hands_at = Some(now);
        }
        state.evidence = Some(evidence.map(drop));
        state.outdated_at = None;
    }
}

impl KeyWatch {
    /// Sends nothing until the watch is [started](Self::start).
    pub(crate) fn join(client: &Arc<Client>, key: Key) -> Self {
        let mut by_key = client.watches.by_key.lock();
        let (users, watch) = by_key.entry(key.clone()).or_default();
        *users += 1;
        Self { client: Arc::clone(client), key, watch: Arc::clone(watch) }
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    /// Whether the watch reports when the key is free, so that a try would show nothing new.
    pub(crate) fn is_running(&self) -> bool {
        self.watch.state.lock().is_running
    }

    /// Starts the task, unless it is running. `contend` returns a claim that is never attempted, and
    /// its contender.
    pub(crate) fn start(
        &self,
        settings: &Settings,
        pool_size: usize,
        contend: impl FnOnce() -> (Claim, Box<dyn Contender>),
    ) {
        if std::mem::replace(&mut self.watch.state.lock().is_running, true) {
            return;
        }
        let (claim, contender) = contend();
        let pool_size = u32::try_from(pool_size).unwrap_or(u32::MAX);
        let task = Task {
            client: Arc::clone(&self.client),
            watch: Arc::clone(&self.watch),
            claim,
            contender,
            backoff: Backoff::between(settings.poll.0, settings.poll.1),
            may_go_quiet: settings.may_go_quiet(),
            backup_interval: POLL_INTERVAL_PER_KEY.saturating_mul(pool_size).min(MAX_POLL_INTERVAL),
        };
        let watch = Arc::clone(&self.watch);
        self.client.scheduler.spawn(async move {
            tokio::select! {
                biased;
                () = watch.unused.notified() => {}
                () = task.run() => {}
            }
        });
    }

    /// Returns whether the key is offered. If so, the caller should try it.
    pub(crate) fn take_offer(&self) -> bool {
        std::mem::take(&mut self.watch.state.lock().is_offered)
    }

    /// Records the result of a try: the error, or else the token of the caller's own grant.
    pub(crate) fn record_try(&self, result: Result<Token, Error>) {
        let evidence = match result {
            Ok(token) => Ok(Some(token)),
            Err(Error::NotAcquired(refusal)) => match refusal.last_error {
                None => Ok(refusal.holder.and_then(|holder| holder.token)),
                Some(cause) => Err(cause),
            },
            Err(error) => Err(Arc::new(error)),
        };
        self.watch.record(self.client.scheduler.now(), evidence);
        self.watch.tried.notify_waiters();
    }

    /// Records that a waiter's own read has found the key held.
    pub(crate) fn record_busy(&self) {
        self.watch.record(self.client.scheduler.now(), Ok(None));
    }

    /// Why the key is not known to be busy, or `None` if it is.
    pub(crate) fn doubt(&self) -> Option<Arc<Error>> {
        let unread = || {
            Error::unavailable(format!("the store has not answered for `{}`", self.key.redacted()))
        };
        let state = self.watch.state.lock();
        let is_outdated = state.outdated_at.is_some_and(|at| self.client.scheduler.now() >= at);
        match &state.evidence {
            Some(Ok(())) if !is_outdated => None,
            Some(Err(error)) => Some(Arc::clone(error)),
            _ => Some(Arc::new(unread())),
        }
    }

    pub(crate) fn has_changed_hands_since(&self, time: BootInstant) -> bool {
        self.watch.state.lock().changed_hands_at >= Some(time)
    }
}

impl Drop for KeyWatch {
    fn drop(&mut self) {
        let mut by_key = self.client.watches.by_key.lock();
        let Some((users, _)) = by_key.get_mut(&self.key) else { return };
        *users -= 1;
        if *users == 0 {
            by_key.remove(&self.key);
            self.watch.unused.notify_one();
        }
    }
}

struct Task {
    client: Arc<Client>,
    watch: Arc<Watch>,
    claim: Claim,
    contender: Box<dyn Contender>,
    backoff: Backoff,
    may_go_quiet: bool,
    /// The shortest interval of the polls that back up notifications.
    backup_interval: Duration,
}

impl Task {
    async fn run(mut self) {
        let mut priority = Priority::Poll;
        let mut was_offered = false;
        loop {
            let overdue_at = self.now() + self.claim.op_timeout;
            self.watch.state.lock().outdated_at.get_or_insert(overdue_at);
            let watched = self.read(priority).await;
            if matches!(watched, Ok(Watched::Unknown)) {
                self.watch.state.lock().outdated_at = None;
            }
            priority = Priority::Poll;
            let mut is_offered = false;
            match watched {
                Ok(Watched::Busy { mut wake, holder, free_in }) => {
                    self.watch.record(self.now(), Ok(holder));
                    self.watch.state.lock().is_offered = false;
                    let delay = self.poll_delay(&wake, free_in);
                    tokio::select! {
                        biased;
                        () = wake.woken() => priority = Priority::Acquire,
                        () = self.sleep(delay) => {}
                    }
                }
                Err(error) if error.is_retryable() => {
                    self.watch.record(self.now(), Err(Arc::new(error)));
                    self.back_off().await;
                }
                Ok(Watched::Free) if !was_offered => is_offered = true,
                // Only a try shows whether the key is free, or what prevents that.
                _ => {
                    if was_offered || self.watch.state.lock().evidence.is_some() {
                        self.back_off().await;
                    }
                    is_offered = true;
                }
            }
            if is_offered {
                self.offer().await;
            }
            was_offered = is_offered;
        }
    }

    async fn read(&mut self, priority: Priority) -> Result<Watched> {
        let timeout = self.claim.ttl;
        let demand = Demand {
            rank: Rank { priority, key: None },
            is_retry: matches!(self.watch.state.lock().evidence, Some(Err(_))),
            can_wait: true,
            finish_by: BootInstant::FAR_FUTURE,
            ttl: self.claim.ttl,
        };
        let slot = self.client.admit(demand).await?;
        let deadline = Deadline::after(timeout);
        let result = deadline.limit(slot.run(self.contender.watch(deadline))).await;
        result.unwrap_or_else(|_| Err(Error::unavailable("the store did not respond")))
    }

    /// Offers the key, and waits until it has been tried. A waiter may take the offer and then stop.
    async fn offer(&mut self) {
        let watch = Arc::clone(&self.watch);
        let tried = watch.tried.notified();
        watch.state.lock().is_offered = true;
        self.client.watches.offered.notify_waiters();
        tokio::select! {
            biased;
            () = tried => {}
            () = self.sleep(self.claim.op_timeout) => {}
        }
    }

    fn poll_delay(&mut self, wake: &Wake, free_in: Option<Duration>) -> Duration {
        let mut delay = self.backoff.next_delay();
        if wake.is_reliable() && self.may_go_quiet {
            delay = delay.max(quiet_interval(self.claim.ttl, fastrand::f64()));
        } else if wake.can_wake() {
            delay = delay.max(jitter(self.backup_interval));
        }
        free_in.map_or(delay, |free_in| delay.min(free_in + timing::TICK))
    }

    fn back_off(&mut self) -> impl Future<Output = ()> + use<> {
        let delay = self.backoff.next_delay();
        self.sleep(delay)
    }

    fn now(&self) -> BootInstant {
        self.client.scheduler.now()
    }

    /// The future does not borrow the contender, which is not `Sync`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + use<> {
        let scheduler = self.client.scheduler.clone();
        async move { scheduler.sleep_until(scheduler.now() + duration).await }
    }
}
