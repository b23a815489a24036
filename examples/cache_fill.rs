//! A thousand tasks miss the same cache entry, and one of them fills it.
//!
//! ```sh
//! cargo run --example cache_fill --features redis -- redis://localhost
//! ```
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lockkit::{DistributedLock, LockExt, Result};
use tokio::task::JoinSet;

/// Stands for a cache that all processes share.
static CACHE: OnceLock<u32> = OnceLock::new();
static QUERIES: AtomicUsize = AtomicUsize::new(0);

async fn price(lock: impl DistributedLock) -> Result<u32> {
    let lookup = || async { Ok(CACHE.get().copied()) };
    let fill = |_guard| async {
        let price = query_database().await;
        Ok(*CACHE.get_or_init(|| price))
    };
    lock.single_flight("price:lock:7", lookup, fill).await
}

async fn query_database() -> u32 {
    QUERIES.fetch_add(1, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(200)).await;
    499
}

#[tokio::main]
async fn main() -> Result<()> {
    let lock = lockkit::connect(&std::env::args().nth(1).unwrap_or("memory:".into())).await?;
    let tasks: JoinSet<_> = (0..1000).map(|_| price(lock.clone())).collect();
    let prices = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    println!("requests: {}, database queries: {}", prices.len(), QUERIES.load(Ordering::Relaxed));
    Ok(())
}
