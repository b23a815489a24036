//! Customers click "buy" twice, and the requests reach two instances of a service at the same time.
//! Each instance checks for an existing order, charges the card and stores the order. The example
//! runs once without a lock and once with lockkit's tower layer.
//!
//! ```sh
//! cargo run -p double-submit
//! ```
//!
//! The exit code is 0 only if the layer prevented every double charge.

mod customers;
mod database;
mod service;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use database::Database;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Sends each order twice to a service with two instances, without and with a lock.
#[derive(Debug, Parser)]
#[command(name = "double-submit")]
struct Options {
    /// Total number of orders.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    orders: u32,
    /// Number of concurrent customers.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=256))]
    customers: u32,
    /// Lock backend URL [default: a temporary SQLite file].
    #[arg(long, env = "DOUBLE_SUBMIT_URL", hide_env_values = true)]
    url: Option<String>,
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(&Options::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "double-submit: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: &Options) -> Result<bool> {
    let folder = tempfile::tempdir()?;
    let default_url = format!("sqlite:{}", folder.path().join("locks.db").display());
    let url = options.url.as_deref().unwrap_or(&default_url);
    print_line(format_args!(
        "{:<10} {:>7} {:>8} {:>14}",
        "", "orders", "charges", "charged twice"
    ))?;
    let mut duplicates = 0;
    for (name, url) in [("no lock", None), ("lockkit", Some(url))] {
        let database = Database::open(&folder.path().join(name)).await?;
        // Each instance has its own lock client, as if they ran on separate machines.
        let instances =
            [service::start(&database, url).await?, service::start(&database, url).await?];
        customers::order(instances, options).await?;
        let charges = database.charges().await?;
        duplicates = charges - i64::from(options.orders);
        print_line(format_args!("{name:<10} {:>7} {charges:>8} {duplicates:>14}", options.orders))?;
    }
    Ok(duplicates == 0)
}

fn print_line(line: std::fmt::Arguments<'_>) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{line}")?)
}
