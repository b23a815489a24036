//! Simulates customers who double-click, and sometimes disconnect during a request.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use crate::service::IDEMPOTENCY_KEY;
use crate::{Options, Result};

type Browser = Client<HttpConnector, Body>;

/// Every fourth order starts with a request that is abandoned after this time, during the charge.
const DISCONNECT_AFTER: Duration = Duration::from_millis(4);

/// Runs the customers concurrently. Each order is sent to both instances at the same time.
pub(crate) async fn order(instances: [SocketAddr; 2], options: &Options) -> Result<()> {
    let browser: Browser = Client::builder(TokioExecutor::new()).build_http();
    let orders = options.orders;
    let customers = options.customers;
    let tasks = (0..customers).map(|customer| {
        let browser = browser.clone();
        tokio::spawn(async move {
            for order in (customer..orders).step_by(customers as usize) {
                let submission = format!("cart-{order}");
                if order % 4 == 0 {
                    let first = click(&browser, instances[0], &submission);
                    let _ = tokio::time::timeout(DISCONNECT_AFTER, first).await;
                }
                let clicks = instances.map(|instance| click(&browser, instance, &submission));
                let [one, two] = clicks;
                tokio::try_join!(one, two)?;
            }
            Ok(())
        })
    });
    for customer in tasks.collect::<Vec<_>>() {
        let done: Result<()> = customer.await?;
        done?;
    }
    Ok(())
}

async fn click(browser: &Browser, instance: SocketAddr, submission: &str) -> Result<()> {
    let request = Request::post(format!("http://{instance}/orders"));
    let request = request.header(IDEMPOTENCY_KEY, submission).body(Body::empty())?;
    let response = browser.request(request).await?;
    if response.status().is_success() {
        return Ok(());
    }
    Err(format!("the order request failed with status {}", response.status()).into())
}
