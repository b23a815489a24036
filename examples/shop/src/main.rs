//! A ticket shop with a named lock for each use case. Three instances sell the same 100 tickets.
//!
//! ```sh
//! cargo run -p shop [-- CONFIGURATION_FILE]
//! ```
//!
//! The default file is the `lockkit.toml` of this example, which needs no server. To use real stores,
//! change its URLs, and check them with `lockkit doctor --config FILE`. etcd also needs
//! `--features etcd`.
//!
//! | Module | Shows |
//! | --- | --- |
//! | `instance` | Connecting from the file, and shutting down |
//! | `prices` | A cache entry that one caller fills |
//! | `stock` | Stock in segments, of which a buyer locks any one |
//! | `accounts` | A transfer that locks two accounts |
//! | `database` | The fencing check that every write passes |

mod accounts;
mod database;
mod instance;
mod prices;
mod stock;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use database::Database;
use instance::Instance;
use prices::Prices;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const DEFAULT_CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/lockkit.toml");
const INSTANCES: usize = 3;

#[tokio::main]
async fn main() -> ExitCode {
    let config = std::env::args_os().nth(1).map_or_else(|| DEFAULT_CONFIG.into(), PathBuf::from);
    match run(config).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "shop: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(config: PathBuf) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let database = Database::create(&folder.path().join("shop.db")).await?;
    stock::create(&database).await?;
    accounts::create(&database).await?;
    let prices = Arc::new(Prices::default());

    let mut instances = Vec::new();
    for _ in 0..INSTANCES {
        instances.push(Arc::new(Instance::start(&config, &database, &prices).await?));
    }
    let mut customers = JoinSet::new();
    for (customer, instance) in accounts::CUSTOMERS.zip(instances.iter().cycle()) {
        customers.spawn(Arc::clone(instance).serve(customer));
    }
    let served = tokio::select! {
        served = until_first_error(&mut customers) => served,
        interrupted = tokio::signal::ctrl_c() => interrupted.map_err(Into::into),
    };

    // Stop the holders first: `close` waits for pending releases, but not for live guards.
    customers.shutdown().await;
    for instance in &instances {
        instance.close().await;
    }
    served?;
    report(&database, &prices).await
}

async fn until_first_error(tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(())
}

async fn report(database: &Database, prices: &Prices) -> Result<()> {
    let (sold, left) = stock::totals(database).await?;
    let (takings, money) = accounts::totals(database).await?;
    let mut out = std::io::stdout();
    writeln!(out, "tickets sold       {sold}")?;
    writeln!(out, "tickets left       {left}")?;
    writeln!(out, "takings            {takings}")?;
    writeln!(out, "money in total     {money}")?;
    Ok(writeln!(out, "price queries      {}", prices.queries())?)
}
