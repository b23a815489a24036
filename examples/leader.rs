//! Leads until Ctrl-C or SIGTERM, then lets another instance take over at once.
//!
//! ```sh
//! cargo run --example leader --features sqlite -- sqlite:locks.db    # in two terminals
//! ```
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use lockkit::{Guard, LockExt};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let lock = lockkit::connect(&std::env::args().nth(1).unwrap_or("memory:".into())).await?;

    // Dropping the `lead` future cancels the work and starts the release in the background.
    tokio::select! {
        result = lock.lead("scheduler:lock:leader", schedule) => result?,
        result = shutdown_signal() => result?,
    }

    // Without this, the process can exit before the release is sent, and there is no leader for a TTL.
    if !lock.close(Duration::from_secs(5)).await {
        return Err("the release was not acknowledged".into());
    }
    println!("shut down");
    Ok(())
}

async fn schedule(term: Arc<Guard>) {
    loop {
        println!("leading in term {:?}", term.fence());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn shutdown_signal() -> std::io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut sigterm = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = sigterm.recv() => Ok(()),
            result = tokio::signal::ctrl_c() => result,
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}
