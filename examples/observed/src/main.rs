//! A simulated shop that exports lock metrics to Prometheus.
//!
//! Run `cargo run -p observed`, then `curl localhost:9464/metrics`. `dashboard.json` is a Grafana
//! dashboard, `alerts.yaml` contains alert rules, and `docs/guide/operating.md` explains how to respond.
#![allow(clippy::print_stdout, reason = "the example prints its metrics URL")]

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use lockkit::{DistributedLock, LockExt, Metrics, Request, Traces, connect};
use observed::serve_metrics;
use tokio::task::JoinSet;
use tracing_subscriber::EnvFilter;

#[derive(Debug, Parser)]
#[command(about = "A simulated shop that exports lock metrics to Prometheus.")]
struct Args {
    /// Lock backend URL.
    #[arg(default_value = "memory:")]
    url: String,
    /// Address of the metrics endpoint.
    #[arg(long, default_value = "127.0.0.1:9464")]
    listen: SocketAddr,
    /// Number of concurrent customers.
    #[arg(long, default_value_t = 8)]
    customers: usize,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    // `RUST_LOG=info` shows the spans too.
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn"));
    tracing_subscriber::fmt().with_env_filter(filter).init();

    serve_metrics(args.listen).await?;
    let lock = connect(&args.url).await?;
    lock.subscribe(Metrics::new());
    lock.subscribe(Traces::new());

    println!("http://{}/metrics; stop with Ctrl-C", args.listen);
    let mut customers: JoinSet<_> = (0..args.customers).map(|_| buy(Arc::clone(&lock))).collect();
    customers.spawn(restock(Arc::clone(&lock)));
    tokio::signal::ctrl_c().await?;
    // Stop the holders first: `close` waits for pending releases, but not for live guards.
    customers.shutdown().await;
    lock.close(Duration::from_secs(5)).await;
    Ok(())
}

/// Restocks once a minute, however many shops are running.
async fn restock(lock: Arc<dyn DistributedLock>) {
    loop {
        let job = |_guard| async { Ok::<_, lockkit::Error>(()) };
        // The metrics record each outcome.
        let _ = lock.once_per("stock:lock:restock", Duration::from_secs(60), job).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

/// Buys in a loop. Three quarters of the purchases are for one article, which creates a hot key.
async fn buy(lock: Arc<dyn DistributedLock>) {
    loop {
        let article = if fastrand::u8(..) < 192 { 1 } else { fastrand::u8(2..20) };
        let request = Request::new(format!("stock:lock:{article}")).timeout(Duration::from_secs(1));
        // Errors are ignored here because `Traces` logs them.
        if let Ok(guard) = lock.acquire(request).await {
            let work_time = Duration::from_millis(fastrand::u64(1..40));
            let _ = guard.run(tokio::time::sleep(work_time)).await;
            let _ = guard.release().await;
        }
        tokio::time::sleep(Duration::from_millis(fastrand::u64(1..200))).await;
    }
}
