//! Selects a store, connects to it, and builds and inspects keys.

pub(crate) mod args;
pub(crate) mod env_file;
pub(crate) mod job_state;
pub(crate) mod key_state;
pub(crate) mod key_template;
mod local_file;
pub(crate) mod location;
pub(crate) mod misplaced;
pub(crate) mod selection;

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::{DistributedLock, Error, LockExt};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use self::args::StoreArgs;
use self::selection::SelectedStore;
use crate::cli::output::exit::Exit;
use crate::cli::output::stderr;
use crate::cli::output::warnings;

pub(crate) type LockClient = Arc<dyn DistributedLock>;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A credential plugin that works can take several seconds.
const MIN_OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects, and retries for `retry_for` if the store is unavailable: it may be starting or busy.
/// `wait` is how long the user is prepared to wait, if there is a limit.
pub(crate) async fn connect(
    selection: &SelectedStore,
    retry_for: Duration,
    wait: Option<Duration>,
) -> Result<LockClient, Exit> {
    let start = Instant::now();
    let lock = loop {
        let lock = open(selection, wait).await?;
        warnings::register(lock.core());
        match lock.ping().await {
            Ok(()) => break lock,
            Err(Error::Unavailable(_)) if start.elapsed() < retry_for => {
                sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(Exit::from(error)),
        }
    };
    warnings::print_new();
    stderr::flush();
    Ok(lock)
}

/// Creates a client on another thread, because that can run a credential plugin, which may hang.
async fn open(selection: &SelectedStore, wait: Option<Duration>) -> Result<LockClient, Exit> {
    let limit = wait.map_or(Duration::MAX, |wait| wait.max(MIN_OPEN_TIMEOUT));
    let selection = selection.clone();
    match timeout(limit, spawn_blocking(move || selection.open())).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => {
            Err(Error::unavailable(format!("cannot create a client: {error}")).into())
        }
        Err(_) => Err(Error::unavailable(format!(
            "the credentials were not available within {limit:?}; check the credential plugin, or \
             raise `--wait`"
        ))
        .into()),
    }
}

/// Connects without retrying, for interactive commands.
pub(crate) async fn connect_once(store: &StoreArgs) -> Result<LockClient, Exit> {
    let lock = connect(&SelectedStore::resolve(store)?, Duration::ZERO, None).await?;
    warnings::follow(lock.core());
    Ok(lock)
}

/// Like [`connect_once`], for a command that only reads. The store may deny the writes that a ping
/// checks. If it also denies reads, the command's own request reports that.
pub(crate) async fn connect_to_read(selection: &SelectedStore) -> Result<LockClient, Exit> {
    let lock = selection.open_read_only()?;
    warnings::register(lock.core());
    // A ping would report that the file has not been created yet, but its path cannot be mistyped.
    if !selection.is_local() {
        match lock.ping().await {
            Ok(()) | Err(Error::Permission(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    warnings::print_new();
    stderr::flush();
    warnings::follow(lock.core());
    Ok(lock)
}

/// Like [`connect_to_read`], for a command that needs only the client.
pub(crate) async fn connect_to_list(store: &StoreArgs) -> Result<LockClient, Exit> {
    connect_to_read(&SelectedStore::resolve(store)?).await
}

/// The timeout for each of the two waits in [`close_all`].
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Closes the clients and waits for their pending releases. They close concurrently, so an
/// unavailable store does not delay the clients of other stores.
pub(crate) async fn close_all<'a>(clients: impl Iterator<Item = &'a LockClient> + Clone) {
    // Aborted tasks are dropped asynchronously. Each drops its guard before its client handle, so
    // once no other handle remains, every release has started.
    let handles_dropped = async {
        while clients.clone().any(|client| Arc::strong_count(client) > 1) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let _ = timeout(CLEANUP_TIMEOUT, handles_dropped).await;
    let mut closing = JoinSet::new();
    for client in clients {
        let client = Arc::clone(client);
        closing.spawn(async move { client.close(CLEANUP_TIMEOUT).await });
    }
    closing.join_all().await;
}
