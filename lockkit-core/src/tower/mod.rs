//! A tower layer that holds a lock, chosen per request, while the inner service handles the
//! request.
//!
//! This example prevents two instances from processing the same order concurrently:
//!
//! ```
//! # use lockkit_core as lockkit;
//! use std::sync::Arc;
//! use lockkit::{DistributedLock, Error, Request, tower::LockLayer};
//!
//! # struct Submit { order: Option<String> }
//! # enum Reply { Busy, Later }
//! fn one_at_a_time(lock: Arc<dyn DistributedLock>) -> LockLayer<Submit, Reply> {
//!     let key = |submit: &Submit| {
//!         let order = submit.order.as_ref()?; // `None` skips locking
//!         Some(Request::new(format!("order:lock:{order}")))
//!     };
//!     let refuse = |error: Error| if error.is_busy() { Reply::Busy } else { Reply::Later };
//!     LockLayer::new(lock, key, refuse)
//! }
//! ```
//!
//! The lock is held until the inner service responds. A server drops the response future when its
//! client disconnects, but a handler that has started still runs to its end under the lock, in a task of
//! its own. It is cancelled only if the lock is lost, at the request's
//! [`max_hold`](Request::max_hold), or without that option one TTL after the disconnect.
//!
//! That task is outside the layers around this one. Put a timeout that must cancel the handler, and a
//! layer whose task-locals it reads, inside this layer.
//!
//! The lock does not cover work that continues after the response, such as a streamed body or a
//! spawned task. A request that waits for its lock has already reserved capacity in the inner
//! service, so apply concurrency limits outside this layer.

mod unattended;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tower_layer::Layer;
use tower_service::Service;

use self::unattended::FinishOnDrop;
use crate::api::{DistributedLock, Guard};
use crate::ext::LockExt;
use crate::ext::with::with;
use crate::types::{Error, Request};

type Key<Q> = dyn Fn(&Q) -> Option<Request> + Send + Sync;
type Refuse<R> = dyn Fn(Error) -> R + Send + Sync;
type Attach<Q> = dyn Fn(&mut Q, &Arc<Guard>) + Send + Sync;

/// A layer that handles each request `Q` under a lock, and converts lock errors to a response `R`.
/// Clones share the same client.
pub struct LockLayer<Q, R> {
    lock: Arc<dyn DistributedLock>,
    key: Arc<Key<Q>>,
    refuse: Arc<Refuse<R>>,
    attach: Arc<Attach<Q>>,
}

impl<Q, R> LockLayer<Q, R> {
    /// Creates a layer.
    ///
    /// `key` returns the lock to acquire for a request, or `None` to skip locking. `refuse` builds
    /// the response if the lock is not acquired, or is lost while the request is being handled.
    pub fn new(
        lock: Arc<dyn DistributedLock>,
        key: impl Fn(&Q) -> Option<Request> + Send + Sync + 'static,
        refuse: impl Fn(Error) -> R + Send + Sync + 'static,
    ) -> Self {
        Self { lock, key: Arc::new(key), refuse: Arc::new(refuse), attach: Arc::new(|_, _| {}) }
    }

    /// Sets a callback that stores the guard in the request, for example in its extensions, so that
    /// the handler can read the fencing token.
    #[must_use]
    pub fn attach(mut self, attach: impl Fn(&mut Q, &Arc<Guard>) + Send + Sync + 'static) -> Self {
        self.attach = Arc::new(attach);
        self
    }
}

impl<Q, R> Clone for LockLayer<Q, R> {
    fn clone(&self) -> Self {
        let lock = Arc::clone(&self.lock);
        let key = Arc::clone(&self.key);
        Self { lock, key, refuse: Arc::clone(&self.refuse), attach: Arc::clone(&self.attach) }
    }
}

impl<Q, R> fmt::Debug for LockLayer<Q, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockLayer").field("lock", &self.lock).finish_non_exhaustive()
    }
}

impl<S, Q, R> Layer<S> for LockLayer<Q, R> {
    type Service = Locked<S, Q, R>;

    fn layer(&self, inner: S) -> Self::Service {
        Locked { inner, layer: self.clone() }
    }
}

/// The service created by [`LockLayer`].
#[derive(Debug)]
pub struct Locked<S, Q, R> {
    inner: S,
    layer: LockLayer<Q, R>,
}

impl<S: Clone, Q, R> Clone for Locked<S, Q, R> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), layer: self.layer.clone() }
    }
}

impl<S, Q, R> Service<Q> for Locked<S, Q, R>
where
    S: Service<Q, Response = R> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    Q: Send + 'static,
    R: Send + 'static,
{
    type Response = R;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<R, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Q) -> Self::Future {
        let Some(lock_request) = (self.layer.key)(&request) else {
            return Box::pin(self.inner.call(request));
        };
        let acquire = self.layer.lock.acquire(lock_request);
        // Call the instance that `poll_ready` reported ready. Its clone may not be.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        let refuse = Arc::clone(&self.layer.refuse);
        let attach = Arc::clone(&self.layer.attach);
        Box::pin(async move {
            let mut guard = match acquire.await {
                Ok(guard) => guard,
                Err(error) => return Ok(refuse(error)),
            };

            let limit = guard.fallback_limit().zip(guard.granted_ttl());
            let handled = with(guard, move |guard| {
                attach(&mut request, &guard);
                inner.call(request)
            });
            match FinishOnDrop::new(handled, limit).await {
                Ok(response) => response,
                Err(interrupted) => Ok(refuse(Error::Lost(interrupted.lost))),
            }
        })
    }
}
