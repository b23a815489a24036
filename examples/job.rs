//! Sends a daily report once, however many instances run this program and however often.
//!
//! ```sh
//! cargo run --example job --features sqlite -- sqlite:locks.db
//! ```
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::time::Duration;

use lockkit::{JobOutcome, LockExt, Request};

const HOUR: Duration = Duration::from_hours(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let lock = lockkit::connect(&std::env::args().nth(1).unwrap_or("memory:".into())).await?;

    // `max_hold` cancels a run that hangs, so that a later call can retry it.
    let request = Request::new("nightly:lock:report").max_hold(HOUR);
    let outcome = lock.once_per(request, 24 * HOUR, |_guard| send_report()).await;
    lock.close(Duration::from_secs(5)).await;

    match outcome? {
        JobOutcome::Ran(recipients) => println!("sent the report to {recipients} recipients"),
        JobOutcome::AlreadyDone { last_success } => {
            println!("already sent {:?} ago", last_success.elapsed().unwrap_or_default());
        }
        JobOutcome::RunningElsewhere => println!("another instance is sending it"),
    }
    Ok(())
}

/// If this returns an error, the failure is recorded and the next call runs it again.
async fn send_report() -> Result<usize, Box<dyn Error + Send + Sync>> {
    tokio::time::sleep(Duration::from_millis(200)).await;
    Ok(3)
}
