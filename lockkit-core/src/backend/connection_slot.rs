//! A connection that is opened on demand, shared by all requests and replaced when it fails.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::util::Mutex;

/// Holds at most one connection `T`, and the attempt to open the next one, which can fail with `E`.
///
/// Connections are numbered from 1. This *generation* keeps a failure on an old connection from
/// discarding its replacement.
#[derive(Debug)]
pub struct ConnectionSlot<T, E>(Arc<Mutex<State<T, E>>>);

/// The result of a connection attempt, or `None` until it has one.
type Attempt<T, E> = Option<Result<(T, u64), E>>;

#[derive(Debug)]
struct State<T, E> {
    open: Option<T>,
    generation: u64,
    /// The unfinished attempt. Its channel closes if the task is dropped.
    attempt: Option<watch::Receiver<Attempt<T, E>>>,
    closed: bool,
}

impl<T, E> Default for ConnectionSlot<T, E> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State {
            open: None,
            generation: 0,
            attempt: None,
            closed: false,
        })))
    }
}

impl<T: Clone + Send + Sync + 'static, E: Clone + Send + Sync + 'static> ConnectionSlot<T, E> {
    /// Returns the open connection and its generation.
    pub fn current(&self) -> Option<(T, u64)> {
        let state = self.0.lock();
        Some((state.open.clone()?, state.generation))
    }

    /// Like [`current`](Self::current), but joins the connection attempt in progress, or else runs
    /// `open` on `runtime` (by default the current one). Returns `None` if that has shut down.
    ///
    /// # Cancel safety
    /// The attempt continues, so that a handshake can take longer than a request's timeout.
    pub async fn connect(
        &self,
        runtime: Option<&Handle>,
        open: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Attempt<T, E> {
        let (sender, receiver) = watch::channel(None);
        let mut attempt = {
            let mut state = self.0.lock();
            if let Some(open) = &state.open {
                return Some(Ok((open.clone(), state.generation)));
            }
            state.attempt.take_if(|attempt| attempt.has_changed().is_err());
            state.attempt.get_or_insert_with(|| receiver.clone()).clone()
        };
        if attempt.same_channel(&receiver) {
            let state = Arc::clone(&self.0);
            runtime.cloned().unwrap_or_else(Handle::current).spawn(async move {
                let result = open.await;
                let result = state.lock().finish(result);
                sender.send_replace(Some(result));
            });
        }
        attempt.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// The number of connections that have been opened.
    pub fn generation(&self) -> u64 {
        self.0.lock().generation
    }

    /// Whether a connection is open and satisfies `condition`, which also receives its generation.
    pub fn is_open_and(&self, condition: impl FnOnce(&T, u64) -> bool) -> bool {
        let state = self.0.lock();
        state.open.as_ref().is_some_and(|open| condition(open, state.generation))
    }

    /// Makes the next request reconnect if the open connection and its generation satisfy
    /// `condition`. In-flight requests finish on the old connection.
    pub fn discard_if(&self, condition: impl FnOnce(&T, u64) -> bool) {
        let mut state = self.0.lock();
        let generation = state.generation;
        let discarded = state.open.take_if(|open| condition(open, generation));
        drop(state);
        drop(discarded);
    }

    /// Discards the connection. Later ones serve only the requests that wait for them.
    pub fn close(&self) {
        self.0.lock().closed = true;
        self.discard_if(|_, _| true);
    }

    /// Whether [`close`](Self::close) was called.
    pub fn is_closed(&self) -> bool {
        self.0.lock().closed
    }
}

impl<T: Clone, E> State<T, E> {
    fn finish(&mut self, result: Result<T, E>) -> Result<(T, u64), E> {
        self.attempt = None;
        let open = result?;
        self.generation += 1;
        self.open = (!self.closed).then(|| open.clone());
        Ok((open, self.generation))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::sync::oneshot;

    use super::*;

    type Slot = ConnectionSlot<&'static str, &'static str>;

    #[tokio::test]
    async fn requests_share_an_attempt_that_outlives_the_first() {
        let slot = Slot::default();
        let (finish, opened) = oneshot::channel();
        tokio::select! {
            biased;
            _ = slot.connect(None, async { opened.await.unwrap() }) => panic!("finished early"),
            () = ready(()) => {}
        }
        finish.send(Ok("first")).unwrap();
        assert_eq!(slot.connect(None, ready(Ok("second"))).await, Some(Ok(("first", 1))));
    }

    #[tokio::test]
    async fn failures_are_not_cached_and_neither_are_connections_after_close() {
        let slot = Slot::default();
        assert_eq!(slot.connect(None, ready(Err("refused"))).await, Some(Err("refused")));
        assert_eq!(slot.connect(None, ready(Ok("a"))).await, Some(Ok(("a", 1))));
        slot.discard_if(|_, generation| generation == 0);
        assert_eq!(slot.current(), Some(("a", 1)));
        slot.close();
        assert_eq!(slot.connect(None, ready(Ok("b"))).await, Some(Ok(("b", 2))));
        assert_eq!(slot.current(), None);
    }

    #[tokio::test]
    async fn an_attempt_on_a_runtime_that_has_shut_down_is_replaced() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let slot = Slot::default();
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        assert_eq!(slot.connect(Some(&handle), pending()).await, None);
        assert_eq!(slot.connect(None, ready(Ok("a"))).await, Some(Ok(("a", 1))));
    }
}
