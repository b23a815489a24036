//! Combines concurrent requests into one pipeline, to reduce the number of system calls.
//!
//! Under load, each request joins a batch and yields once. The first request to resume sends the
//! whole batch. With few requests in flight, each is sent immediately, because yielding can move
//! its task to another thread.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkit_core::support::Mutex;
use redis::{Cmd, Value};

use super::request::Response;
use crate::error::BackendError;

type PendingResponse = BoxFuture<'static, Result<Response, BackendError>>;

/// Batches the requests of one connection.
#[derive(Debug, Default)]
pub(super) struct Batcher {
    open: Mutex<Option<Arc<Batch>>>,
    in_flight: AtomicUsize,
}

/// Batching starts at this number of concurrent requests.
const MIN_IN_FLIGHT: usize = 5;

/// Batches are small, because no request completes until all replies of its batch have arrived.
const MAX_COMMANDS: usize = 16;

struct Batch(Mutex<State>);

enum State {
    /// Accepting requests. `None` marks a cancelled request.
    Open { requests: Vec<Option<Vec<Cmd>>>, commands: usize },
    /// In flight. `starts` contains the offset of each request's first reply.
    Sent { pending: PendingResponse, wakers: Vec<Option<Waker>>, starts: Vec<usize> },
    /// Complete. Each request takes its own replies from `result`.
    Done { result: Result<Response, BackendError>, starts: Vec<usize> },
}

impl Batcher {
    /// Passes `commands` to `send`, alone or as part of a batch, and returns their replies.
    pub(super) async fn send<F>(
        &self,
        commands: Vec<Cmd>,
        send: impl Fn(Vec<Cmd>) -> F,
    ) -> Result<Response, BackendError>
    where
        F: Future<Output = Result<Response, BackendError>> + Send + 'static,
    {
        let in_flight = self.in_flight.fetch_add(1, Ordering::Relaxed) + 1;
        let _counted = DecrementOnDrop(&self.in_flight);
        if in_flight < MIN_IN_FLIGHT {
            return send(commands).await;
        }
        let count = commands.len();
        let (batch, index) = self.add(commands);
        let mut request = BatchedRequest {
            batcher: self,
            batch,
            index,
            count,
            yielded: false,
            sent: false,
            done: false,
        };
        poll_fn(|cx| request.poll(cx, &|commands| send(commands).boxed())).await
    }

    /// Adds a request to the open batch, or starts a new one. Returns the batch and the request's
    /// index.
    fn add(&self, commands: Vec<Cmd>) -> (Arc<Batch>, usize) {
        let count = commands.len();
        let mut open = self.open.lock();
        if let Some(batch) = &*open
            && let State::Open { requests, commands: total } = &mut *batch.0.lock()
            && *total + count <= MAX_COMMANDS
        {
            *total += count;
            requests.push(Some(commands));
            return (Arc::clone(batch), requests.len() - 1);
        }
        let state = State::Open { requests: vec![Some(commands)], commands: count };
        let batch = Arc::new(Batch(Mutex::new(state)));
        *open = Some(Arc::clone(&batch));
        (batch, 0)
    }

    /// Stops adding requests to `batch`.
    fn close(&self, batch: &Arc<Batch>) {
        let mut open = self.open.lock();
        if open.as_ref().is_some_and(|open| Arc::ptr_eq(open, batch)) {
            *open = None;
        }
    }
}

struct DecrementOnDrop<'a>(&'a AtomicUsize);

impl Drop for DecrementOnDrop<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

struct BatchedRequest<'a> {
    batcher: &'a Batcher,
    batch: Arc<Batch>,
    index: usize,
    /// The number of commands in this request.
    count: usize,
    yielded: bool,
    sent: bool,
    done: bool,
}

impl BatchedRequest<'_> {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        send: &impl Fn(Vec<Cmd>) -> PendingResponse,
    ) -> Poll<Result<Response, BackendError>> {
        if !std::mem::replace(&mut self.yielded, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if !std::mem::replace(&mut self.sent, true) {
            self.batcher.close(&self.batch);
        }
        let polled = self.batch.poll(self.index, self.count, cx, send);
        self.done = polled.is_ready();
        polled
    }
}

impl Drop for BatchedRequest<'_> {
    fn drop(&mut self) {
        if !self.done {
            self.batch.cancel(self.index);
        }
    }
}

impl Batch {
    /// Polls for the replies of request `index`, and sends the batch if it is still open.
    ///
    /// The connection wakes only the task that polled last, which then wakes the others. Additional
    /// wake-ups could move tasks between threads.
    fn poll(
        &self,
        index: usize,
        count: usize,
        cx: &mut Context<'_>,
        send: &impl Fn(Vec<Cmd>) -> PendingResponse,
    ) -> Poll<Result<Response, BackendError>> {
        let mut state = self.0.lock();
        if let State::Open { requests, .. } = &mut *state {
            *state = State::sent(std::mem::take(requests), send);
        }
        if let State::Sent { pending, wakers, starts } = &mut *state {
            let Poll::Ready(result) = pending.as_mut().poll(cx) else {
                wakers[index] = Some(cx.waker().clone());
                return Poll::Pending;
            };
            wakers[index] = None;
            let others: Vec<Waker> = std::mem::take(wakers).into_iter().flatten().collect();
            *state = State::Done { result, starts: std::mem::take(starts) };
            if !others.is_empty() {
                drop(state);
                others.into_iter().for_each(Waker::wake);
                // Yield before returning. The woken tasks may not run until this task yields, and
                // its caller may keep the thread busy.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        let replies = match &mut *state {
            State::Done { result: Ok(Response { values, sent_twice }), starts } => {
                let from = starts[index].min(values.len());
                let to = (from + count).min(values.len());
                let own = values[from..to].iter_mut();
                let values = own.map(|value| std::mem::replace(value, Value::Nil)).collect();
                Ok(Response { values, sent_twice: *sent_twice })
            }
            State::Done { result: Err(error), .. } => Err(error.clone()),
            // Unreachable: both states were handled above.
            State::Open { .. } | State::Sent { .. } => {
                Ok(Response { values: Vec::new(), sent_twice: false })
            }
        };
        Poll::Ready(replies)
    }

    fn cancel(&self, index: usize) {
        let mut state = self.0.lock();
        let woken = match &mut *state {
            // A cancelled request must not be sent later.
            State::Open { requests, .. } => {
                requests[index] = None;
                return;
            }
            // The connection may hold this request's waker, so another task must poll again.
            State::Sent { wakers, .. } => {
                wakers[index] = None;
                std::mem::take(wakers)
            }
            State::Done { .. } => return,
        };
        if let State::Sent { wakers, .. } = &mut *state {
            wakers.resize_with(woken.len(), || None);
        }
        drop(state);
        woken.into_iter().flatten().for_each(Waker::wake);
    }
}

impl State {
    fn sent(requests: Vec<Option<Vec<Cmd>>>, send: &impl Fn(Vec<Cmd>) -> PendingResponse) -> Self {
        let size = requests.iter().flatten().map(Vec::len).sum();
        let (mut all, mut starts) = (Vec::with_capacity(size), Vec::with_capacity(requests.len()));
        let wakers = requests.iter().map(|_| None).collect();
        for request in requests {
            starts.push(all.len());
            all.extend(request.unwrap_or_default());
        }
        Self::Sent { pending: send(all), wakers, starts }
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Batch")
    }
}
