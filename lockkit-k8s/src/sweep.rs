//! Deletes the Leases that no release deletes: those of crashed holders, and those that outlived
//! their release because of `min_hold`.
//!
//! A client sweeps after a grant or a rejection by the quota, at most once a minute. `close` waits
//! up to `op_timeout` for a running sweep.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::BootInstant;
use tokio::sync::Mutex;

use crate::client::Budget;
use crate::error::{Code, K8sResult};
use crate::leases::{Leases, warn_about_permission};

const INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Sweeper {
    leases: Arc<Leases>,
    selector: String,
    /// When the next sweep is due. Locked while one runs.
    due: Arc<Mutex<BootInstant>>,
}

impl Sweeper {
    pub(crate) fn new(leases: Arc<Leases>, selector: String) -> Arc<Self> {
        Arc::new(Self { leases, selector, due: Arc::new(Mutex::new(BootInstant::now())) })
    }

    /// Starts a sweep if one is due. Grants call this, so an idle client sends nothing.
    pub(crate) fn start_if_due(self: &Arc<Self>) {
        let due = Arc::clone(&self.due).try_lock_owned().ok();
        let Some(mut due) = due.filter(|due| **due <= BootInstant::now()) else { return };
        let this = Arc::clone(self);
        tokio::spawn(async move {
            // The next sweep makes up for any other error.
            if this.sweep().await.is_err_and(|error| error.code == Some(Code::Forbidden)) {
                warn_about_permission(
                    &this.leases.core,
                    "the Role does not allow both `list` and `delete` on Leases, so expired ones \
                     accumulate; `lockkit schema k8s` prints the Role to grant",
                );
            }
            *due = BootInstant::now() + INTERVAL;
        });
    }

    /// Waits until no sweep is running.
    pub(crate) async fn idle(&self) {
        drop(self.due.lock().await);
    }

    async fn sweep(&self) -> K8sResult<()> {
        let budget = || Budget::new(self.leases.core.background_deadline());
        let mut next = Some(String::new());
        while let Some(from) = next {
            let page;
            (page, next) = self.leases.list(&self.selector, &from, budget()).await?;
            for lease in page.iter().filter(|lease| !lease.is_held()) {
                let record = &lease.record;
                let is_foreign = !record.identity().is_empty() && record.token().is_none();
                if record.is_deletable() && !is_foreign && !record.is_coordinated() {
                    self.leases.delete(record, budget()).await?;
                }
            }
        }
        Ok(())
    }
}
