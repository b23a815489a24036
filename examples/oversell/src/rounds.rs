//! Runs the four rounds and checks their outcomes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use lockkit::Require;
use lockkit::backend::{encoding, url::ConnectUrl};

use crate::Result;
use crate::args::{InstanceArgs, Options};
use crate::inventory::{Inventory, Totals};
use crate::report::{self, Outcome, Summary};
use crate::sellers::Sellers;

/// The TTL in the last round, which waits for the stopped holder's lock to expire.
const SHORT_TTL: Duration = Duration::from_secs(2);

/// The TTL in the other rounds, long enough to survive stalls on a busy machine.
const LONG_TTL: Duration = Duration::from_secs(30);

/// A round fails after this long without a sale. Its whole duration depends on the store and the
/// machine, and has no limit.
const STALL_LIMIT: Duration = Duration::from_secs(60);

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How the stock is protected in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protection {
    Nothing,
    InProcess,
    Lockkit,
    LockkitAndFence,
}

use Protection::{InProcess, Lockkit, LockkitAndFence, Nothing};

impl Protection {
    const ALL: [Self; 4] = [Nothing, InProcess, Lockkit, LockkitAndFence];

    fn name(self) -> &'static str {
        match self {
            Nothing => "no lock",
            InProcess => "in-process lock",
            Lockkit => "lockkit",
            LockkitAndFence => "lockkit, one holder stopped",
        }
    }

    /// Returns whether `outcome` is the expected result for this protection.
    fn is_expected(self, outcome: &Outcome, left: i64) -> bool {
        let exact = outcome.sold == outcome.stock && outcome.oversold == 0 && left == 0;
        match self {
            Nothing | InProcess => outcome.oversold > 0,
            Lockkit => exact && outcome.refused == 0,
            LockkitAndFence => exact && outcome.refused >= 1,
        }
    }
}

/// The configuration shared by all rounds.
struct Setup<'a> {
    options: &'a Options,
    inventory: PathBuf,
    lock: String,
    key: String,
}

/// Runs all rounds and returns whether each had the expected outcome.
pub(crate) async fn run_all(options: &Options) -> Result<bool> {
    let directory = tempfile::Builder::new().prefix("oversell-").tempdir()?;
    let lock_file = directory.path().join("locks.db");
    let setup = Setup {
        options,
        inventory: directory.path().join("stock.db"),
        lock: options.url.clone().unwrap_or_else(|| sqlite_url(&lock_file.to_string_lossy())),
        key: format!("oversell:lock:{:016x}", fastrand::u64(..)),
    };
    let backend = check_backend(&setup.lock).await?;

    let mut rounds = Vec::new();
    let mut failures = Vec::new();
    for protection in Protection::ALL {
        let (outcome, left) = setup.round(protection).await?;
        if !protection.is_expected(&outcome, left) {
            failures.push(format!("round `{}` had an unexpected outcome", outcome.name));
        }
        rounds.push(outcome);
    }
    report::result(&Summary { backend, rounds }, options.json)?;
    failures.iter().for_each(|failure| report::error(&format!("oversell: {failure}")));
    Ok(failures.is_empty())
}

/// Returns the backend's name, after checking that it works across processes and has fencing
/// tokens.
async fn check_backend(url: &str) -> Result<String> {
    if ConnectUrl::parse(url).is_ok_and(|url| url.scheme() == "memory") {
        return Err("`memory:` only locks inside one process; use a backend that the seller \
                    processes can share, such as `sqlite:`"
            .into());
    }
    let lock = lockkit::connect_with(url, Require::nothing().fenced()).await?;
    Ok(lock.core().capabilities().name.to_owned())
}

fn sqlite_url(path: &str) -> String {
    let parts: Vec<_> = path.split('/').map(encoding::encode).collect();
    format!("sqlite:{}", parts.join("/"))
}

impl Setup<'_> {
    async fn round(&self, protection: Protection) -> Result<(Outcome, i64)> {
        let inventory = Inventory::open(&self.inventory, protection.name(), 2).await?;
        inventory.reset(self.options.stock).await?;
        let mut sellers = Sellers::default();
        let result = tokio::select! {
            result = self.run(protection, &mut sellers, &inventory) => result,
            stalled = watch_sales(protection.name(), self.options.stock, &inventory) => stalled,
            // Return an error, so that the sellers are killed and the directory is removed.
            _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
        };
        sellers.kill_all().await;
        report::clear();
        result?;
        let totals = inventory.totals().await?;
        inventory.close().await;
        Ok((self.outcome(protection, totals), totals.left))
    }

    async fn run(
        &self,
        protection: Protection,
        sellers: &mut Sellers,
        inventory: &Inventory,
    ) -> Result<()> {
        sellers.spawn((0..self.options.instances).map(|i| self.config(protection, i))).await?;
        if protection == LockkitAndFence {
            sellers.begin_with_one_stopped(async || wait_for_other_sale(inventory).await).await?;
        } else {
            sellers.start_selling().await?;
        }
        sellers.wait().await
    }

    fn config(&self, protection: Protection, instance: u32) -> InstanceArgs {
        InstanceArgs {
            inventory: self.inventory.clone(),
            round: protection.name().to_owned(),
            instance,
            workers: self.options.workers,
            key: self.key.clone(),
            ttl: if protection == LockkitAndFence { SHORT_TTL } else { LONG_TTL },
            // Slow down sales of a small stock, so that the processes still overlap.
            think_time: Duration::from_millis(u64::from(300 / self.options.stock).max(3)),
            lock: match protection {
                Nothing => None,
                InProcess => Some("memory:".to_owned()),
                Lockkit | LockkitAndFence => Some(self.lock.clone()),
            },
            fenced: protection == LockkitAndFence,
            pausing: protection == LockkitAndFence && instance == 0,
        }
    }

    fn outcome(&self, protection: Protection, totals: Totals) -> Outcome {
        let stock = i64::from(self.options.stock);
        Outcome {
            name: protection.name(),
            stock,
            sold: totals.sold,
            oversold: (totals.sold - stock).max(0),
            refused: totals.refused,
        }
    }
}

/// Waits until the stopped process's TTL has elapsed and another process has made a sale. Returns
/// `false` if that takes more than two TTLs.
async fn wait_for_other_sale(inventory: &Inventory) -> Result<bool> {
    let stopped = Instant::now();
    while stopped.elapsed() <= SHORT_TTL * 2 {
        if stopped.elapsed() > SHORT_TTL && inventory.sold_by_others(0).await? > 0 {
            return Ok(true);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(false)
}

/// Displays the progress of a round. Returns only with an error, once the sales have stalled.
async fn watch_sales(name: &str, stock: u32, inventory: &Inventory) -> Result<()> {
    let mut sold = 0;
    let mut last_sale = Instant::now();
    while last_sale.elapsed() < STALL_LIMIT {
        let totals = inventory.totals().await?;
        if totals.sold > sold {
            sold = totals.sold;
            last_sale = Instant::now();
        }
        report::progress(&format!("{name}: {sold} of {stock} sold"));
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
    Err(format!("round `{name}` sold nothing for {} s", STALL_LIMIT.as_secs()).into())
}
