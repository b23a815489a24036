//! Lets a machine that cannot start a job's command record that, without making others skip the job.
//!
//! It holds the key in shared mode. That excludes a run, whose record it could otherwise replace. But
//! only an exclusive holder counts as a run, so other callers wait for it, even with `--no-wait`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::{Acquire, Admin, Claim, Contender, Core, DistributedLock, Request};
use tokio::time::sleep;

use crate::cli::output::exit::Exit;
use crate::cli::process::signals::Signals;
use crate::cli::store::LockClient;

/// How long other machines get to acquire the key first.
const HEAD_START: Duration = Duration::from_secs(2);

/// Returns the client with which to record the failed attempt.
pub(super) async fn client(lock: LockClient, signals: &mut Signals) -> Result<LockClient, Exit> {
    if lock.core().capabilities().shared {
        return Ok(Arc::new(SharedMode(lock)));
    }
    head_start(signals).await?;
    Ok(lock)
}

/// Lets other machines go first, because this one needs the key exclusively and may not run the job.
pub(super) async fn head_start(signals: &mut Signals) -> Result<(), Exit> {
    tokio::select! {
        signal = signals.next() => Err(Exit::signal(signal, "waiting for the key")),
        () = sleep(HEAD_START) => Ok(()),
    }
}

/// Acquires every key in shared mode, and forwards the other operations of a job.
#[derive(Debug)]
struct SharedMode(LockClient);

#[async_trait]
impl DistributedLock for SharedMode {
    fn core(&self) -> &Core {
        self.0.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.0.contend(claim)
    }

    fn acquire_with(&self, request: Request) -> Acquire {
        self.0.acquire_with(request.shared())
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        self.0.admin()
    }

    async fn disconnect(&self) {
        self.0.disconnect().await;
    }
}
