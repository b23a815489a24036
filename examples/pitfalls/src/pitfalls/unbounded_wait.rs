//! An acquire without a timeout hangs if the lock is never released.

use std::time::Duration;

use lockkit::{Error, LockExt, Result};

use crate::Outcome;
use crate::clients::Clients;
use crate::naive::Store;

const KEY: &str = "import:lock:daily";

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let mut store = Store::default();
    store.set_if_absent(KEY, "one", None);
    // This loop never ends; the timeout below only lets the demonstration continue.
    let wait = async {
        while !store.set_if_absent(KEY, "two", None) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let hangs = tokio::time::timeout(Duration::from_millis(100), wait).await.is_err();

    let holder = clients.one.acquire(KEY).await?;
    let refused =
        clients.two.acquire(clients.request(KEY).timeout(Duration::from_millis(100))).await;
    holder.release().await?;
    let (timed_out, text) = match refused {
        Err(Error::NotAcquired(busy)) => (true, busy.to_string()),
        _ => (false, "the acquire did not time out".to_owned()),
    };
    Ok(Outcome {
        problem: (hangs, "the acquire hangs without reporting an error".to_owned()),
        fix: (timed_out, format!("times out after 100 ms (default 5 s): \"{text}\"")),
    })
}
