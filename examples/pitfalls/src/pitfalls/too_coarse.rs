//! A single global lock serializes unrelated work.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use lockkit::{LockExt, Result};

use crate::Outcome;
use crate::clients::Clients;

const ORDERS: usize = 4;

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let coarse = peak_concurrency(clients, |_| "orders:lock:all".to_owned()).await?;
    let fine = peak_concurrency(clients, |order| format!("orders:lock:{order}")).await?;
    Ok(Outcome {
        problem: (coarse == 1, format!("{coarse} of {ORDERS} orders processed at a time")),
        fix: (
            fine == ORDERS,
            format!("{fine} of {ORDERS} processed at a time, with one key per order"),
        ),
    })
}

/// Processes all orders and returns the highest number in progress at the same time.
async fn peak_concurrency(clients: &Clients, key: impl Fn(usize) -> String) -> Result<usize> {
    let working = AtomicUsize::new(0);
    let peak = AtomicUsize::new(0);
    let orders = (0..ORDERS).map(|order| {
        let request = clients.request(&key(order));
        let working = &working;
        let peak = &peak;
        async move {
            let guard = clients.one.acquire(request).await?;
            peak.fetch_max(working.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            // Hold the lock until all orders are in progress, or for about 50 ms.
            for _ in 0..50 {
                if peak.load(Ordering::Relaxed) == ORDERS {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            working.fetch_sub(1, Ordering::Relaxed);
            guard.release().await
        }
    });
    try_join_all(orders).await?;
    Ok(peak.into_inner())
}
