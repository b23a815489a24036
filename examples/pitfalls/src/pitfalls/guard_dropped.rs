//! `try_acquire(key).await?.is_some()` drops the guard before the work begins.

use lockkit::{LockExt, Result};

use crate::Outcome;
use crate::clients::Clients;

const KEY: &str = "invoice:lock:9";

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let mut entered_twice = false;
    if clients.one.try_acquire(KEY).await?.is_some() {
        // The guard was a temporary of the condition, so the lock is already being released.
        clients.two.acquire(KEY).await?.release().await?;
        entered_twice = true;
    }

    let mut excluded = false;
    if let Some(guard) = clients.one.try_acquire(KEY).await? {
        excluded = clients.two.try_acquire(KEY).await?.is_none();
        guard.release().await?;
    }
    Ok(Outcome {
        problem: (entered_twice, "another client acquired the key during the work".to_owned()),
        fix: (excluded, "`if let Some(guard)` holds the lock until the block ends".to_owned()),
    })
}
