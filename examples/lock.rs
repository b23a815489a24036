//! A plain lock. Start it in two terminals, and the second waits until the first has finished.
//!
//! ```sh
//! cargo run --example lock --features sqlite -- sqlite:locks.db
//! ```
#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use std::time::Duration;

use lockkit::{LockExt, Request, Result};

const WORK: Duration = Duration::from_secs(3);

#[tokio::main]
async fn main() -> Result<()> {
    let lock = lockkit::connect(&std::env::args().nth(1).unwrap_or("memory:".into())).await?;

    println!("waiting for the lock");
    let request = Request::new("order:lock:1001").timeout(Duration::from_secs(30));
    // `with` cancels the work if the lock is lost, and releases the lock afterwards.
    lock.with(request, |guard| async move {
        println!("working with the fencing token {:?}", guard.fence());
        tokio::time::sleep(WORK).await;
    })
    .await?;
    println!("released");
    Ok(())
}
