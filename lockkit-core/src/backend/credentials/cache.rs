//! Calls a credentials provider on a dedicated thread and keeps its last result.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{Credentials, CredentialsError, CredentialsProvider};
use crate::types::{Error, Result};
use crate::util::{Mutex, rounded};

/// Connections share a call, so one that never returns would prevent all later ones.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of a call, or `None` while it is running.
type CallResult = Option<Result<(), Arc<dyn std::error::Error + Send + Sync>>>;

pub(crate) struct CredentialsCache {
    /// Names the provider in messages.
    name: String,
    provider: Arc<dyn CredentialsProvider>,
    latest: Arc<Mutex<Option<Credentials>>>,
    worker: Mutex<Option<Worker>>,
}

/// The provider's thread, which ends when this is dropped.
struct Worker {
    calls: mpsc::UnboundedSender<watch::Sender<CallResult>>,
    last_call: Option<watch::Receiver<CallResult>>,
}

impl CredentialsCache {
    pub(crate) fn new(
        name: impl Into<String>,
        provider: impl CredentialsProvider,
        initial: Option<Credentials>,
    ) -> Self {
        Self {
            name: name.into(),
            provider: Arc::new(provider),
            latest: Arc::new(Mutex::new(initial)),
            worker: Mutex::default(),
        }
    }

    /// Returns the credentials for a new connection. If the provider fails, passes a message to
    /// `warn` and returns the previous credentials, so that a holder can still reconnect and renew.
    pub(crate) async fn get(
        &self,
        connect_timeout: Duration,
        warn: impl FnOnce(String),
    ) -> Result<Credentials> {
        let has_fallback = self.latest.lock().is_some();
        let limit = if has_fallback { connect_timeout / 2 } else { connect_timeout };
        let refreshed = self.refresh(limit).await;
        let latest = self.latest.lock().clone();
        match (latest, refreshed) {
            (Some(credentials), Ok(())) => Ok(credentials),
            (Some(credentials), Err(_)) => {
                // Distinct warnings are kept for ever, so the text omits the provider's error.
                warn(format!(
                    "{} failed or timed out, so a new connection uses the previous credentials",
                    self.name
                ));
                Ok(credentials)
            }
            (None, result) => Err(result.err().unwrap_or_else(|| self.failed())),
        }
    }

    async fn refresh(&self, limit: Duration) -> Result<()> {
        let mut call = self.start_call().map_err(|error| self.failed().with_source(error))?;
        let Ok(result) = timeout(limit, call.wait_for(Option::is_some)).await else {
            return Err(Error::unavailable(format!(
                "{} did not respond within {:?}; raise `connect_timeout`",
                self.name,
                rounded(limit)
            )));
        };
        match result.ok().and_then(|result| result.clone()) {
            Some(result) => result.map_err(|error| self.failed().with_source(error)),
            None => Err(self.failed()),
        }
    }

    fn failed(&self) -> Error {
        Error::unavailable(format!("{} failed", self.name))
    }

    /// Starts a call, or joins the one that is running.
    fn start_call(&self) -> io::Result<watch::Receiver<CallResult>> {
        let mut worker = self.worker.lock();
        let running = worker.take().filter(|worker| !worker.calls.is_closed());
        let worker = worker.insert(running.map_or_else(|| self.start_worker(), Ok)?);
        if let Some(running) = worker.last_call.as_ref().filter(|call| call.borrow().is_none()) {
            return Ok(running.clone());
        }
        let (result, call) = watch::channel(None);
        worker.calls.send(result).map_err(|_| io::Error::other("its thread has ended"))?;
        Ok(worker.last_call.insert(call).clone())
    }

    /// The runtime keeps running between calls, because a provider may spawn tasks, for example to
    /// refresh a token or to drive an HTTP connection.
    fn start_worker(&self) -> io::Result<Worker> {
        let (calls, mut requests) = mpsc::unbounded_channel::<watch::Sender<CallResult>>();
        let provider = Arc::clone(&self.provider);
        let latest = Arc::clone(&self.latest);
        let serve = async move {
            while let Some(result) = requests.recv().await {
                let fetched = call(Arc::clone(&provider)).await;
                let stored = fetched.map(|credentials| *latest.lock() = Some(credentials));
                result.send_replace(Some(stored.map_err(Into::into)));
            }
        };
        std::thread::Builder::new().name("lockkit-login".to_owned()).spawn(move || {
            // If this fails, the channel closes and the next call starts a new thread.
            if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
                runtime.block_on(serve);
            }
        })?;
        Ok(Worker { calls, last_call: None })
    }
}

impl fmt::Debug for CredentialsCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CredentialsCache").field(&self.name).finish()
    }
}

async fn call(provider: Arc<dyn CredentialsProvider>) -> Result<Credentials, CredentialsError> {
    // The task contains a panic. Its message is omitted, because it may quote a secret.
    let task = tokio::spawn(async move { timeout(CALL_TIMEOUT, provider.credentials()).await });
    task.await.map_err(|_| "it panicked")??
}
