//! Exports lock metrics to Prometheus.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
use tokio::net::TcpListener;

/// Histogram buckets in seconds, from an uncontended acquire to a long wait.
const BUCKETS: [f64; 12] =
    [0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 60.0];

const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Installs a Prometheus recorder and serves `http://ADDRESS/metrics` from a background task.
///
/// Call this before creating lock clients: earlier events are not counted.
///
/// # Errors
/// If the address cannot be bound or a recorder is already installed.
///
/// # Cancel safety
/// Cancel-safe: a cancelled call installs nothing.
pub async fn serve_metrics(address: SocketAddr) -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind(address).await?;
    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)?
        .install_recorder()?;
    let upkeep = recorder.clone();
    tokio::spawn(async move {
        // Without periodic upkeep, histogram samples accumulate in memory until the next scrape.
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            upkeep.run_upkeep();
        }
    });
    let scrape = move || async move { recorder.render() };
    let service = Router::new().route("/metrics", get(scrape));
    tokio::spawn(async move { axum::serve(listener, service).await });
    Ok(())
}
