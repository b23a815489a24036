//! The lock expires before the work is finished.

use std::time::Duration;

use lockkit::{LockExt, Result};

use crate::Outcome;
use crate::clients::Clients;
use crate::naive::Store;

const KEY: &str = "report:lock:42";

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let mut store = Store::default();
    let ttl = Duration::from_millis(20);
    store.set_if_absent(KEY, "one", Some(ttl));
    // Client one is still working when the TTL elapses.
    tokio::time::sleep(ttl * 2).await;
    let overlapped = store.set_if_absent(KEY, "two", Some(ttl));

    let guard = clients.one.acquire(clients.request(KEY)).await?;
    let mut busy = 0;
    for _ in 0..6 {
        tokio::time::sleep(clients.ttl() / 2).await;
        busy += u32::from(clients.two.try_acquire(KEY).await?.is_none());
    }
    let held = guard.is_held();
    guard.release().await?;
    Ok(Outcome {
        problem: (overlapped, "a second client acquired the lock during the work".to_owned()),
        fix: (
            held && busy == 6,
            format!("the watchdog kept the lock for three times its TTL of {:?}", clients.ttl()),
        ),
    })
}
