//! Three processes sell from a shared inventory with a non-atomic read-modify-write. There are four
//! rounds: without a lock, with an in-process lock, with lockkit, and with lockkit while one holder
//! is paused for longer than its TTL.
//!
//! ```sh
//! cargo run -p oversell
//! ```
//!
//! The results are read from the inventory database after each round. The exit code is 0 only if
//! every round has the expected outcome.

mod args;
mod instance;
mod inventory;
mod report;
mod rounds;
mod sellers;

use std::process::ExitCode;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn main() -> ExitCode {
    let role = args::parse();
    let done = tokio::runtime::Runtime::new().map_err(Into::into).and_then(|runtime| {
        let done = runtime.block_on(run(role));
        // Do not wait for the blocking stdin read, which may never return.
        runtime.shutdown_background();
        done
    });
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            report::error(&format!("oversell: {error}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(role: args::Role) -> Result<bool> {
    match role {
        args::Role::Parent(options) => rounds::run_all(&options).await,
        args::Role::Instance(config) => instance::run(config).await.map(|()| true),
    }
}
