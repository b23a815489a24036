//! The deployment checks, which `ping` emits as warnings and `servers` returns to `doctor`.

use std::time::Duration;

use lockkit_core::Result;
use lockkit_core::support::{Check, Finding, Level};

use super::preflight::Access;
use crate::store::Store;

impl Store {
    /// Checks that the ensemble accepts writes and that the user has the permissions that locks
    /// need, and reports the findings.
    pub(super) async fn report_deployment(&self, timeout: Duration) -> Result<()> {
        for finding in self.check_deployment(timeout).await? {
            self.core.report(&finding)?;
        }
        Ok(())
    }

    pub(super) async fn check_deployment(&self, timeout: Duration) -> Result<Vec<Finding>> {
        let (parent, access) = self.with_retries(timeout, || self.probe()).await?;
        let node = if parent.is_empty() { "/" } else { parent };
        let limitation = match access {
            Access::Unrestricted => None,
            Access::CannotDelete => Some(Finding::warning(
                Check::Permissions,
                format!(
                    "the DELETE permission on `{node}` is missing, so unused lock nodes remain \
                     until the server removes them"
                ),
                "grant it",
            )),
            Access::QuotaExceeded => Some(Finding::warning(
                Check::Permissions,
                format!(
                    "a ZooKeeper quota leaves no room below `{node}`, so new claims and job \
                     records fail (renewals and releases still work)"
                ),
                "raise the quota",
            )),
        };
        // A client compares the hosts once, because that opens a session on each of them.
        let separate = self.separate_hosts.get_or_init(|| self.find_separate_hosts(parent)).await;
        let separation = (!separate.is_empty()).then(|| {
            let cause = format!(
                "the hosts of the URL are not one ensemble: a node that this client created does \
                 not exist on {}, so two clients can hold the same lock",
                separate.join(", ")
            );
            let remedy =
                "list only the members of one ensemble, and check their `server.N` settings";
            Finding::warning(Check::SeparateStores, cause, remedy).level(Level::FailoverRisk)
        });
        let findings = separation.into_iter().chain(limitation);
        Ok(findings.map(|finding| finding.topic("backend")).collect())
    }
}
