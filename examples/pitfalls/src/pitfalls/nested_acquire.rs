//! A function that holds a lock calls another function that acquires the same key.

use std::time::Duration;

use lockkit::{Error, LockExt, Request, Result};

use crate::Outcome;
use crate::clients::Clients;

const KEY: &str = "account:lock:3";

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let outer = clients.one.acquire(KEY).await?;
    let inner = clients.one.acquire(Request::new(KEY).timeout(Duration::from_millis(100))).await;
    let deadlocked = matches!(inner, Err(Error::NotAcquired(_)));
    outer.release().await?;

    let owned = || Request::new(KEY).owner("request-17");
    let outer = clients.one.acquire(owned()).await?;
    let inner = clients.one.acquire(owned()).await?;
    inner.release().await?;
    let still_held = outer.is_held();
    outer.release().await?;
    Ok(Outcome {
        problem: (deadlocked, "the inner acquire timed out waiting for the outer guard".to_owned()),
        fix: (still_held, "the same owner can re-enter; the last release frees the key".to_owned()),
    })
}
