//! A late release deletes another client's lock.

use std::time::Duration;

use lockkit::{Error, LockExt, Result};

use crate::Outcome;
use crate::clients::Clients;
use crate::naive::Store;

const KEY: &str = "order:lock:1001";

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let mut store = Store::default();
    let ttl = Duration::from_millis(20);
    store.set_if_absent(KEY, "one", Some(ttl));
    // Client one is slow, so its lock expires and client two acquires the key.
    tokio::time::sleep(ttl * 2).await;
    let second = store.set_if_absent(KEY, "two", Some(ttl * 100));
    // Client one finishes and deletes the key, which now belongs to client two.
    store.delete(KEY);
    let third = store.set_if_absent(KEY, "three", Some(ttl * 100));

    let late = clients.one.acquire(clients.request(KEY).renew(false)).await?;
    late.lost().await;
    let holder = clients.two.acquire(clients.request(KEY)).await?;
    let refused = matches!(late.release().await, Err(Error::Lost(_)));
    let still_exclusive = clients.one.try_acquire(KEY).await?.is_none() && holder.is_held();
    holder.release().await?;
    Ok(Outcome {
        problem: (
            second && third,
            "clients two and three both hold the lock after client one deleted it".to_owned(),
        ),
        fix: (
            refused && still_exclusive,
            "release compares the claim's token, so a late release only returns `Lost`".to_owned(),
        ),
    })
}
