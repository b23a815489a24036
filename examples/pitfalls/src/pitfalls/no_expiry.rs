//! A holder crashes, and its lock is never freed.

use lockkit::{LockExt, Result};

use crate::Outcome;
use crate::clients::Clients;
use crate::naive::Store;

const KEY: &str = "shop:lock:open";

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let mut store = Store::default();
    store.set_if_absent(KEY, "one", None);
    // The holder crashes here.
    let mut refused = 0;
    for _ in 0..1000 {
        if !store.set_if_absent(KEY, "two", None) {
            refused += 1;
        }
    }

    let holder = clients.one.acquire(clients.request(KEY).renew(false)).await?;
    // Simulate a crash: renewal is disabled, and a leaked guard never releases.
    std::mem::forget(holder);
    let next = clients.two.acquire(clients.request(KEY)).await;
    let free = next.is_ok();
    if let Ok(next) = next {
        next.release().await?;
    }
    Ok(Outcome {
        problem: (
            refused == 1000,
            format!("{refused} of 1000 attempts failed; the lock never expires"),
        ),
        fix: (free, format!("a waiter acquired the lock after its TTL of {:?}", clients.ttl())),
    })
}
