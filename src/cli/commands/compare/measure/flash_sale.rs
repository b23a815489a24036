//! The `flash-sale` workload: measures whether a key is still granted while it is oversubscribed.

use std::time::Duration;

use lockkit_measure::{FlashSale, HotKey};

use crate::Request;
use crate::cli::commands::compare::report::FlashSaleResults;
use crate::cli::store::LockClient;

const KEY: &str = "measure:sale";

/// Twice the grants per second that the hold time allows, which oversubscribes the key on any store.
const RATE: u32 = 400;

const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(clients: &[LockClient], time: Duration) -> crate::Result<FlashSaleResults> {
    // With the same hold time, `hot-key` shows what the key serves when its queue is short.
    let hold = HotKey::default().hold;
    let mut workload = FlashSale::default();
    workload.rate = RATE;
    workload.hold = hold;
    workload.timeout = TIMEOUT;
    workload.warm_up = TIMEOUT * 2;
    let results = workload.run(clients, Request::new(KEY), time).await?;

    Ok(FlashSaleResults {
        requests_per_second: RATE,
        hold_ms: hold.as_millis() as u64,
        timeout_ms: TIMEOUT.as_millis() as u64,
        count: results.grants(),
        per_second: results.rate(),
        timeouts: results.timeouts,
        fairness: results.fairness(),
        shares: results.shares,
        faults: results.faults.into(),
    })
}
