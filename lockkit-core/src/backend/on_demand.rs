//! Runs the task that receives release notifications only while a client has waiters.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::{self, AbortHandle};

use crate::util::Mutex;

/// The state that waiters share with the task of an [`OnDemand`].
///
/// The methods run under the mutex that [`OnDemand::ensure_running`] takes, so its caller must not
/// hold a mutex that they need.
pub trait Listener: Send + Sync + 'static {
    /// The task outlives its last waiter by one to two of these intervals. Under contention, the
    /// next waiter arrives sooner and reuses the connection.
    const IDLE_CHECK_INTERVAL: Duration;

    /// Whether any waiter is subscribed.
    fn has_waiters(&self) -> bool;

    /// Records that notifications no longer arrive, and wakes the waiters that rely on them.
    ///
    /// Called before another task can start, when the task is idle, returns, panics or is cancelled
    /// by its runtime.
    fn on_stopped(&self) {}
}

/// Owns a task that the first waiter starts. The task is cancelled, wherever it is suspended, when
/// it is idle or this value is dropped.
#[derive(Debug)]
pub struct OnDemand<L> {
    listener: Arc<L>,
    task: Arc<Mutex<Option<Task>>>,
}

#[derive(Debug)]
struct Task {
    handle: AbortHandle,
    /// Whether there was a waiter at the last idle check, or has been one since.
    was_needed: bool,
}

impl<L> OnDemand<L> {
    /// Starts no task.
    pub fn new(listener: L) -> Self {
        Self { listener: Arc::new(listener), task: Arc::default() }
    }

    /// The state that waiters share with the task.
    pub fn listener(&self) -> &L {
        &self.listener
    }

    /// Whether the task has been started and has not stopped since.
    pub fn is_running(&self) -> bool {
        self.task.lock().as_ref().is_some_and(|task| !task.handle.is_finished())
    }

    /// Cancels the task without calling [`Listener::on_stopped`], because a woken waiter would
    /// start it again.
    pub fn close(&self) {
        let Some(task) = self.task.lock().take() else { return };
        task.handle.abort();
    }
}

impl<L: Listener> OnDemand<L> {
    /// Spawns `listen` unless the task is running. A waiter calls this *after* it has subscribed,
    /// so that it is either counted by the idle check or starts a new task.
    ///
    /// Requests are polled in the background runtime's context, so the task runs there. Outside a
    /// runtime, no task starts and waiters poll.
    pub fn ensure_running<F>(&self, listen: impl FnOnce(Arc<L>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut current = self.task.lock();
        if let Some(task) = current.as_mut().filter(|task| !task.handle.is_finished()) {
            task.was_needed = true;
            return;
        }

        let Ok(runtime) = Handle::try_current() else { return };
        let listen = Box::pin(listen(Arc::clone(&self.listener)));
        let listener = Arc::clone(&self.listener);
        let task = Arc::clone(&self.task);
        let spawned = runtime.spawn(async move {
            let running = Running { listener, task, id: task::id() };
            tokio::select! {
                biased;
                () = running.stop_when_idle() => {}
                () = listen => {}
            }
        });
        *current = Some(Task { handle: spawned.abort_handle(), was_needed: true });
    }
}

impl<L> Drop for OnDemand<L> {
    fn drop(&mut self) {
        self.close();
    }
}

/// The task's side of an [`OnDemand`], which records the end of the task whatever its cause.
struct Running<L: Listener> {
    listener: Arc<L>,
    task: Arc<Mutex<Option<Task>>>,
    id: task::Id,
}

impl<L: Listener> Running<L> {
    async fn stop_when_idle(&self) {
        loop {
            tokio::time::sleep(L::IDLE_CHECK_INTERVAL).await;

            let mut current = self.task.lock();
            let Some(task) = current.as_mut() else { return };
            let is_needed = self.listener.has_waiters();
            if !is_needed && !task.was_needed {
                return self.mark_stopped(&mut current);
            }
            task.was_needed = is_needed;
        }
    }

    fn mark_stopped(&self, current: &mut Option<Task>) {
        // Another task may have replaced this one already.
        if current.take_if(|task| task.handle.id() == self.id).is_some() {
            self.listener.on_stopped();
        }
    }
}

impl<L: Listener> Drop for Running<L> {
    fn drop(&mut self) {
        self.mark_stopped(&mut self.task.lock());
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::Ordering::SeqCst;
    use std::sync::atomic::{AtomicBool, AtomicUsize};

    use tokio::runtime::Builder;
    use tokio::time::sleep;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);
    const TICK: Duration = Duration::from_millis(10);

    #[derive(Default)]
    struct Probe {
        has_waiters: AtomicBool,
        starts: AtomicUsize,
        stops: AtomicUsize,
    }

    impl Listener for Probe {
        const IDLE_CHECK_INTERVAL: Duration = INTERVAL;

        fn has_waiters(&self) -> bool {
            self.has_waiters.load(SeqCst)
        }

        fn on_stopped(&self) {
            self.stops.fetch_add(1, SeqCst);
        }
    }

    /// Never completes, like a connection attempt to an unreachable server.
    async fn listen(probe: Arc<Probe>) {
        probe.starts.fetch_add(1, SeqCst);
        pending::<()>().await;
    }

    fn subscribe(task: &OnDemand<Probe>) {
        task.listener().has_waiters.store(true, SeqCst);
        task.ensure_running(listen);
    }

    fn starts_and_stops(task: &OnDemand<Probe>) -> (usize, usize) {
        (task.listener().starts.load(SeqCst), task.listener().stops.load(SeqCst))
    }

    fn alive_tasks() -> usize {
        Handle::current().metrics().num_alive_tasks()
    }

    #[tokio::test(start_paused = true)]
    async fn one_task_runs_until_shortly_after_the_last_waiter() {
        let task = OnDemand::new(Probe::default());
        subscribe(&task);
        subscribe(&task);
        sleep(INTERVAL * 10 - TICK).await;

        task.listener().has_waiters.store(false, SeqCst);
        sleep(INTERVAL).await;
        assert!(task.is_running());

        sleep(TICK * 2).await;
        assert!(!task.is_running());
        assert_eq!(starts_and_stops(&task), (1, 1));
        assert_eq!(alive_tasks(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn waits_between_idle_checks_keep_the_task() {
        let task = OnDemand::new(Probe::default());
        for _ in 0..10 {
            task.ensure_running(listen);
            sleep(INTERVAL - TICK).await;
        }
        assert_eq!(starts_and_stops(&task), (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_that_subscribes_while_the_task_stops_gets_a_new_one() {
        struct SubscribeOnDrop(Arc<OnDemand<Probe>>);

        impl Drop for SubscribeOnDrop {
            fn drop(&mut self) {
                assert_eq!(starts_and_stops(&self.0), (1, 1));
                subscribe(&self.0);
            }
        }

        let task = Arc::new(OnDemand::new(Probe::default()));
        let connection = SubscribeOnDrop(Arc::clone(&task));
        task.ensure_running(|probe| async move {
            let _connection = connection;
            listen(probe).await;
        });

        sleep(INTERVAL * 10).await;
        assert!(task.is_running());
        assert_eq!(starts_and_stops(&task), (2, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_returns_or_panics_is_reported_and_restarted() {
        for panics in [false, true] {
            let task = OnDemand::new(Probe::default());
            task.ensure_running(|_| async move { assert!(!panics) });
            sleep(TICK).await;
            assert_eq!(starts_and_stops(&task), (0, 1));

            subscribe(&task);
            sleep(TICK).await;
            assert_eq!(starts_and_stops(&task), (1, 1));
        }
    }

    #[test]
    fn a_task_that_its_runtime_cancels_is_restarted() {
        let runtime =
            || Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let task = OnDemand::new(Probe::default());
        subscribe(&task);
        assert!(!task.is_running(), "there is no runtime");

        let shut_down = runtime().handle().clone();
        shut_down.block_on(async { subscribe(&task) });
        assert!(!task.is_running(), "the task was cancelled before its first poll");

        for round in 1..=2 {
            runtime().block_on(async {
                subscribe(&task);
                sleep(TICK).await;
            });
            assert_eq!(starts_and_stops(&task), (round, round));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn close_and_drop_end_a_task_that_has_waiters() {
        let task = OnDemand::new(Probe::default());
        subscribe(&task);
        sleep(TICK).await;

        task.close();
        subscribe(&task);
        sleep(TICK).await;
        assert_eq!(starts_and_stops(&task), (2, 0));
        assert_eq!(alive_tasks(), 1);

        drop(task);
        sleep(TICK).await;
        assert_eq!(alive_tasks(), 0);
    }
}
