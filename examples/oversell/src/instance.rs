//! A seller process. It reads the parent's commands from stdin and reports its state on stdout.

use std::sync::Arc;
use std::time::Duration;

use lockkit::{DistributedLock, Error, Guard, LockExt, Request, Require};
use tokio::io::{AsyncBufReadExt, BufReader, Lines, Stdin};
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinSet;

use crate::Result;
use crate::args::InstanceArgs;
use crate::inventory::{Inventory, Writer};
use crate::report;

/// To the parent: the process is connected and waiting for `START`.
pub(crate) const READY: &str = "ready";
/// To the parent: the holder has paused between its read and its write.
pub(crate) const PAUSED: &str = "paused";
/// From the parent: start selling.
pub(crate) const START: &str = "start";
/// From the parent: the paused holder may write.
pub(crate) const RESUME: &str = "resume";

type Lock = Arc<dyn DistributedLock>;

/// State shared by the workers of one process.
struct Shop {
    config: InstanceArgs,
    inventory: Inventory,
    lock: Option<Lock>,
    /// Whether the next sale must pause. The first sale clears it.
    pause: Mutex<bool>,
    resume: Notify,
}

pub(crate) async fn run(config: InstanceArgs) -> Result<()> {
    let inventory = Inventory::open(&config.inventory, &config.round, config.workers).await?;
    let lock = match &config.lock {
        Some(url) => Some(lockkit::connect_with(url, Require::nothing().fenced()).await?),
        None => None,
    };
    let pause = Mutex::new(config.pausing);
    let shop = Arc::new(Shop { config, inventory, lock, pause, resume: Notify::new() });

    let mut commands = BufReader::new(tokio::io::stdin()).lines();
    report::send_to_parent(READY);
    if commands.next_line().await?.as_deref() != Some(START) {
        return Err("the parent process exited before the round started".into());
    }
    tokio::select! {
        done = sell_out(&shop) => done,
        orphaned = handle_commands(&mut commands, &shop) => orphaned,
    }
}

/// Handles the parent's commands. Fails when stdin closes, so that an orphaned seller exits.
async fn handle_commands(commands: &mut Lines<BufReader<Stdin>>, shop: &Shop) -> Result<()> {
    while let Some(command) = commands.next_line().await? {
        if command == RESUME {
            shop.resume.notify_one();
        }
    }
    Err("the parent process exited".into())
}

async fn sell_out(shop: &Arc<Shop>) -> Result<()> {
    let mut workers: JoinSet<Result<()>> = JoinSet::new();
    for _ in 0..shop.config.workers {
        let shop = Arc::clone(shop);
        workers.spawn(async move {
            while shop.next_customer().await? {}
            Ok(())
        });
    }
    while let Some(worker) = workers.join_next().await {
        worker??;
    }
    if let Some(lock) = &shop.lock {
        lock.close(Duration::from_secs(2)).await;
    }
    Ok(())
}

impl Shop {
    /// Tries to sell one item. Returns `false` once the stock is sold out.
    async fn next_customer(&self) -> Result<bool> {
        let guard = self.acquire().await?;
        let fence = guard.as_ref().and_then(Guard::fence).unwrap_or_default();
        let writer = Writer { instance: self.config.instance, fence: i64::try_from(fence)? };
        let left = self.inventory.left(writer, self.config.fenced).await?;
        let may_be_more = left.is_none_or(|left| left > 0);
        if may_be_more {
            let sold = match left {
                Some(left) => {
                    self.simulate_work().await;
                    // Checking `guard.is_held()` would not help: the process can be paused right
                    // after the check. The inventory must reject the stale fencing token.
                    self.inventory.sell(left - 1, writer, self.config.fenced).await?
                }
                None => false,
            };
            if !sold && guard.as_ref().is_some_and(Guard::is_held) {
                return Err("a write was refused although its lock is held".into());
            }
        }
        match guard {
            Some(guard) => release(&guard).await?,
            None => tokio::task::yield_now().await,
        }
        Ok(may_be_more)
    }

    async fn acquire(&self) -> Result<Option<Guard>> {
        let Some(lock) = &self.lock else { return Ok(None) };
        // Unless the lock is fair, a worker may wait for the whole round. The parent process ends a
        // round that has stalled.
        let request = Request::new(&self.config.key).ttl(self.config.ttl).wait_forever();
        Ok(Some(lock.acquire(request).await?))
    }

    async fn simulate_work(&self) {
        let pauses = std::mem::take(&mut *self.pause.lock().await);
        if pauses {
            report::send_to_parent(PAUSED);
            self.resume.notified().await;
        } else {
            tokio::time::sleep(self.config.think_time).await;
        }
    }
}

async fn release(guard: &Guard) -> Result<()> {
    match guard.release().await {
        // The last round loses a lock on purpose, and the fencing token protects the inventory. An
        // unacknowledged release is retried in the background.
        Ok(()) | Err(Error::Lost(_) | Error::Unavailable(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
