//! Demonstrates nine common distributed locking mistakes and their fixes.
//!
//! ```sh
//! cargo run -p pitfalls    # in-memory backend
//! cargo run -p pitfalls --features redis -- redis://localhost
//! ```
//!
//! | Pitfall | Symptom | Fix |
//! | --- | --- | --- |
//! | No expiry | A holder crashes, and the key stays locked until an operator deletes it | Every lock has a TTL, a session or a connection |
//! | Delete without compare | A slow holder deletes a lock that now belongs to another client | A release deletes the lock only if it still has the holder's claim token |
//! | Expiry too short | The work outlasts the TTL, and two clients work at the same time | A watchdog renews the lock every TTL/3 |
//! | Failover | The new primary never received the lock, so it can grant it again | Use a store whose locks survive a failover, and check fencing tokens |
//! | Released before the commit | The next holder reads before the previous transaction commits | Commit before releasing, or lock inside the transaction |
//! | Lock too coarse | Unrelated requests wait for each other | Use one key per resource |
//! | Unbounded wait | Requests queue for a lock that is never released | An acquire times out after 5 s by default |
//! | Nested acquire | A function that holds a lock calls another that acquires the same key | Set the same owner on both requests |
//! | Guard dropped | `if lock.try_acquire(key).await?.is_some()` releases the lock before the work begins | Bind the guard to a name, or use `with` |
#![allow(clippy::print_stdout, reason = "the example prints its results")]

mod clients;
mod naive;
mod pitfalls;

use std::process::ExitCode;

use clap::Parser;
use futures_util::future::BoxFuture;
use lockkit::{Error, Result};

use crate::clients::Clients;

#[derive(Debug, Parser)]
#[command(about = "Demonstrates nine common distributed locking mistakes and their fixes.")]
struct Args {
    /// Lock backend URL.
    #[arg(default_value = "memory:pitfalls")]
    url: String,
}

/// The result of one demonstration.
struct Outcome {
    /// Whether the problem was reproduced, and its description.
    problem: (bool, String),
    /// Whether the fix worked, and its description.
    fix: (bool, String),
}

type Demo = for<'a> fn(&'a Clients) -> BoxFuture<'a, Result<Outcome>>;

const ALL: [(&str, Demo); 9] = [
    ("no expiry", |clients| Box::pin(pitfalls::no_expiry::demonstrate(clients))),
    ("delete without compare", |clients| {
        Box::pin(pitfalls::delete_without_compare::demonstrate(clients))
    }),
    ("expiry too short", |clients| Box::pin(pitfalls::expiry_too_short::demonstrate(clients))),
    ("failover", |clients| Box::pin(pitfalls::failover::demonstrate(clients))),
    ("released before the commit", |clients| {
        Box::pin(pitfalls::released_before_commit::demonstrate(clients))
    }),
    ("lock too coarse", |clients| Box::pin(pitfalls::too_coarse::demonstrate(clients))),
    ("unbounded wait", |clients| Box::pin(pitfalls::unbounded_wait::demonstrate(clients))),
    ("nested acquire", |clients| Box::pin(pitfalls::nested_acquire::demonstrate(clients))),
    ("guard dropped", |clients| Box::pin(pitfalls::guard_dropped::demonstrate(clients))),
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(&Args::parse().url).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            println!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs every demonstration and returns whether all behaved as expected.
async fn run(url: &str) -> Result<bool> {
    let clients = Clients::new(url).await?;
    let mut all_as_expected = true;
    for (name, demonstrate) in ALL {
        println!("{name}");
        let outcome = match demonstrate(&clients).await {
            Err(Error::Unsupported(reason)) => {
                println!("  skipped: {reason}\n");
                continue;
            }
            outcome => outcome?,
        };
        for (label, (as_expected, text)) in [("problem", outcome.problem), ("fix", outcome.fix)] {
            let prefix = if as_expected { "" } else { "NOT AS EXPECTED: " };
            println!("  {label:<8}  {prefix}{text}");
            all_as_expected &= as_expected;
        }
        println!();
    }
    Ok(all_as_expected)
}
