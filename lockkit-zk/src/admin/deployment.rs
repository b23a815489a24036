//! The deployment checks, which `ping` emits as warnings and `servers` returns to `doctor`.

use std::time::Duration;

use lockkit_core::Result;

use super::preflight::Access;
use crate::store::Store;

/// A deployment that works, but weakens a guarantee.
pub(super) struct Finding {
    /// The cause, its consequence and the remedy.
    pub(super) text: String,
    /// Whether a client that moves to another host can lose its locks.
    is_failover_risk: bool,
}

impl Store {
    /// Checks that the ensemble accepts writes and that the user has the permissions that locks
    /// need, and reports the findings.
    pub(super) async fn report_deployment(&self, timeout: Duration) -> Result<()> {
        for Finding { text, is_failover_risk } in self.check_deployment(timeout).await? {
            if is_failover_risk {
                self.core.report_failover_risk(&text)?;
            } else {
                self.core.warn(text);
            }
        }
        Ok(())
    }

    pub(super) async fn check_deployment(&self, timeout: Duration) -> Result<Vec<Finding>> {
        let (parent, access) = self.with_retries(timeout, || self.probe()).await?;
        let node = if parent.is_empty() { "/" } else { parent };
        let limitation = match access {
            Access::Unrestricted => None,
            Access::CannotDelete => Some(format!(
                "the DELETE permission on `{node}` is missing, so unused lock nodes remain until \
                 the server removes them; grant it"
            )),
            Access::QuotaExceeded => Some(format!(
                "a ZooKeeper quota leaves no room below `{node}`, so new claims and job records \
                 fail (renewals and releases still work); raise the quota"
            )),
        };
        // A client compares the hosts once, because that opens a session on each of them.
        let separate = self.separate_hosts.get_or_init(|| self.find_separate_hosts(parent)).await;
        let separation = (!separate.is_empty()).then(|| {
            format!(
                "the hosts of the URL are not one ensemble: a node that this client created does \
                 not exist on {}, so two clients can hold the same lock; list only the members of \
                 one ensemble, and check their `server.N` settings",
                separate.join(", ")
            )
        });
        let findings = [(separation, true), (limitation, false)].into_iter();
        Ok(findings
            .filter_map(|(text, is_failover_risk)| Some(Finding { text: text?, is_failover_risk }))
            .collect())
    }
}
