//! The deployment checks, which `ping` emits as warnings and `servers` returns to `doctor`.

use lockkit_core::support::{Check, Finding, Level, Status, redact};
use lockkit_core::{Deadline, Result};

use super::preflight::Access;
use crate::store::{Comparison, Store};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Thoroughness {
    /// A slow host must not delay `connect`.
    Brief,
    /// Hosts that the brief comparison has missed get more time.
    Complete,
}

impl Store {
    /// Checks that the ensemble accepts writes and that the user has the permissions that locks
    /// need.
    pub(super) async fn check_deployment(
        &self,
        deadline: Deadline,
        thoroughness: Thoroughness,
    ) -> Result<Vec<Finding>> {
        let (parent, access) = self.with_retries(deadline, || self.probe()).await?;
        let node = redact(if parent.is_empty() { "/" } else { parent });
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
        let compare = || self.compare_hosts(parent, self.core.op_timeout() / 2);
        let mut comparison = self.comparison.get_or_init(compare).await.clone();
        if thoroughness == Thoroughness::Complete && !comparison.unknown.is_empty() {
            let again = self.compare_hosts(parent, deadline.timeout() * 2).await;
            let was_unknown = |host: &String| comparison.unknown.contains(host);
            comparison.separate.extend(again.separate.into_iter().filter(was_unknown));
            comparison.unknown.retain(|host| again.unknown.contains(host));
        }

        let Comparison { separate, unknown } = comparison;
        let omission = (!unknown.is_empty()).then(|| {
            let cause = format!(
                "cannot determine whether the hosts of the URL are one ensemble: a test node could \
                 not be looked up on {}",
                unknown.join(", ")
            );
            Finding::new(Check::SeparateStores, Status::NotChecked, cause)
                .remedy("make every host available, or remove it from the URL")
                .level(Level::Danger)
        });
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
        let findings = [separation, omission, limitation].into_iter().flatten();
        let mut findings: Vec<_> = findings.map(|finding| finding.topic("backend")).collect();
        if thoroughness == Thoroughness::Complete {
            let open = self.with_retries(deadline, || self.check_open_nodes(parent)).await;
            findings.extend(open.unwrap_or_else(|error| {
                let cause = format!("the nodes' ACLs could not be read ({})", error.reason());
                Some(Finding::new(Check::OpenAcl, Status::NotChecked, cause))
            }));
        }
        Ok(findings)
    }
}
