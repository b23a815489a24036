//! The lock is released before the transaction commits.

use lockkit::{LockExt, Result};

use crate::Outcome;
use crate::clients::Clients;

const KEY: &str = "stock:lock:7";

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    // `stock` is the committed value. Two clients each sell one item.
    let mut stock = 10;
    let first = clients.one.acquire(clients.request(KEY)).await?;
    let seen_by_first = stock;
    first.release().await?;
    let second = clients.two.acquire(clients.request(KEY)).await?;
    let seen_by_second = stock;
    // The first client's transaction commits after the second client's read.
    stock = seen_by_first - 1;
    assert_ne!(stock, seen_by_second, "the second client should have read a stale value");
    stock = seen_by_second - 1;
    second.release().await?;
    let after_lost_update = stock;

    stock = 10;
    for instance in [&clients.one, &clients.two] {
        let guard = instance.acquire(clients.request(KEY)).await?;
        let seen = stock;
        // Read, write and commit, and then release.
        stock = seen - 1;
        guard.release().await?;
    }
    Ok(Outcome {
        problem: (after_lost_update == 9, format!("two of 10 sold, {after_lost_update} left")),
        fix: (
            stock == 8,
            format!("{stock} left: commit first, or take the lock inside the transaction"),
        ),
    })
}
