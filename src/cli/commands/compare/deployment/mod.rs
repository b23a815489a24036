//! Records what was measured: the servers and warnings that `lockkit doctor` finds.
//!
//! Do not rename or change fields while the report's `format` is 1. New fields may be added.

mod redact;

use lockkit_core::support::{Check, Finding, Status};
use serde::{Deserialize, Serialize};

use self::redact::Redactor;
use super::candidate::Candidate;
use super::fault_report::Outcome;
use super::report::Service;
use super::verdict;
use crate::cli::commands::doctor::{self, Examination, Rating, Verdict};

/// The checks whose details describe a server's role and durability.
const SETTINGS: [&str; 5] = ["role", "disk", "memory", "pooler", "proxy"];

/// How often a deployment is examined before its verdict is unknown. A check can time out.
const EXAMINATIONS: u32 = 3;

/// The checks whose results depend on timing or on a server's momentary health.
const TRANSIENT: [&str; 6] = ["answer", "clock", "leader", "lock", "server", "wake-up"];

/// A store as it was before the workloads. No text contains an address or a password.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Deployment {
    pub(super) servers: Vec<Server>,
    pub(super) warnings: Vec<Warning>,
    /// The names of all checks, except those that could not be made. Missing in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) checks: Option<Vec<String>>,
    /// The failed checks that do not depend on the moment, including those that are only notes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) failures: Vec<Failure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) name: String,
    /// The name of the check in `lockkit doctor`.
    pub(super) check: String,
    pub(super) text: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Server {
    /// `server 1`, `server 2` and so on, starting with the hosts of the URL.
    pub(super) name: String,
    /// The role in the cluster's member list.
    pub(super) role: Option<String>,
    pub(super) version: Option<String>,
    pub(super) settings: Vec<Setting>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Setting {
    /// The name of the check in `lockkit doctor`.
    pub(super) check: String,
    pub(super) text: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Warning {
    /// The name of the check in `lockkit doctor`.
    pub(super) check: String,
    /// The servers whose own settings or state caused the warning. Empty for other warnings.
    pub(super) servers: Vec<String>,
    pub(super) text: String,
}

impl Deployment {
    /// Whether the servers' settings were read. If not, they show no warnings.
    pub(super) fn was_read(&self) -> bool {
        match &self.checks {
            Some(checks) => !checks.is_empty(),
            None => self.servers.iter().any(|s| s.version.is_some()) || !self.warnings.is_empty(),
        }
    }

    /// The warnings about the servers' settings, which are the same in every run.
    pub(super) fn lasting_warnings(&self) -> impl Iterator<Item = &Warning> {
        let lasts = |warning: &&Warning| {
            !warning.servers.is_empty() && !TRANSIENT.contains(&warning.check.as_str())
        };
        self.warnings.iter().filter(lasts)
    }
}

/// A deployment, and the means to remove its addresses from the later results.
pub(super) struct Inspection {
    deployment: Deployment,
    verdict: Verdict,
    redactor: Redactor,
}

/// Runs the checks of `lockkit doctor`. A failed check is a warning: if it matters, a workload
/// fails too.
pub(super) async fn inspect_all(candidates: &[Candidate]) -> Vec<Inspection> {
    let mut inspections = Vec::new();
    for candidate in candidates {
        let mut inspection = inspect(candidate).await;
        for _ in 1..EXAMINATIONS {
            if inspection.verdict.rating != Rating::Unknown && inspection.deployment.was_read() {
                break;
            }
            inspection = inspect(candidate).await;
        }
        inspections.push(inspection);
    }
    inspections
}

async fn inspect(candidate: &Candidate) -> Inspection {
    let Candidate { url, clients, .. } = candidate;
    let mut examination = Examination::default();
    let mut failed_check = None;
    if let Some(clients) = clients.first_chunk()
        && let Err((check, _)) = doctor::run_all(url, clients, &mut examination).await
    {
        // The error is omitted, because it may describe another holder of the test key.
        let text = format!("the check `{check}` failed; run `lockkit doctor` for the cause");
        examination.findings.push(Finding::new(Check::Health, Status::Failed, text).topic(check));
        failed_check = Some(check);
    }
    let verdict = Verdict::new(candidate.capabilities(), &examination.findings, failed_check);
    Inspection::new(url, &examination, verdict)
}

impl Inspection {
    fn new(url: &str, examination: &Examination, mut verdict: Verdict) -> Self {
        let mut redactor = Redactor::new(url);
        let mut servers = Vec::new();
        for member in &examination.members {
            let name = redactor.add_server(&member.addresses);
            // The rest of a description is a name, which is often a host name.
            let role = member.description.as_ref().and_then(|description| {
                let role = description.split(' ').next()?;
                redactor.replace(&description.escape_debug().to_string(), role);
                Some(role.to_owned())
            });
            servers.push(Server { name, role, ..Server::default() });
        }
        for reported in &examination.servers {
            if redactor.server_name(&reported.name).is_none() {
                let name = redactor.add_server(std::slice::from_ref(&reported.name));
                servers.push(Server { name, ..Server::default() });
            }
        }
        for reported in &examination.servers {
            let name = redactor.server_name(&reported.name);
            let Some(server) = servers.iter_mut().find(|s| Some(&*s.name) == name) else {
                continue;
            };
            server.version = reported.version.as_deref().map(|version| redactor.apply(version));
            let is_setting = |each: &&Finding| !each.is_warning() && SETTINGS.contains(&each.topic);
            let setting = |each: &Finding| Setting {
                check: each.topic.into(),
                text: redactor.apply(&each.text()),
            };
            server.settings = reported.findings.iter().filter(is_setting).map(setting).collect();
        }
        let warnings = warnings(examination, &redactor);
        let checks = Some(checks_made(examination));
        let failures = failures(&examination.findings, &redactor);
        let Verdict { reason, remedy, obstacles, headline, .. } = &mut verdict;
        for text in std::iter::once(reason).chain(remedy).chain(obstacles).chain(headline) {
            *text = redactor.apply(text);
        }
        Self { deployment: Deployment { servers, warnings, checks, failures }, verdict, redactor }
    }

    /// Adds the deployment to its results, and removes its addresses from their texts.
    pub(super) fn attach_to(self, service: &mut Service) {
        for trial in &mut service.injected_faults {
            let reason = match &mut trial.outcome {
                Outcome::Tested(observed) => observed.caveat.as_mut(),
                Outcome::NotTested { reason } => Some(reason),
            };
            if let Some(reason) = reason {
                *reason = self.redactor.apply(reason);
            }
        }
        service.deployment = Some(self.deployment);
        service.verdict = Some(verdict::with_observations(self.verdict, service));
    }
}

fn checks_made(examination: &Examination) -> Vec<String> {
    let was_not_checked = |check| {
        examination
            .findings
            .iter()
            .any(|each| each.check == check && each.status == Status::NotChecked)
    };
    let is_unread = examination.servers.is_empty() && !examination.members.is_empty();
    if is_unread || was_not_checked(Check::Settings) {
        return Vec::new();
    }
    // One setting decides both checks of syncing.
    let source = |check| if check == Check::NoFsync { Check::FsyncInterval } else { check };
    let made = Check::ALL.iter().filter(|check| !was_not_checked(source(**check)));
    made.map(|check| check.name().to_owned()).collect()
}

/// Omits a client's own warnings, which depend on what it has happened to do.
fn failures(findings: &[Finding], redactor: &Redactor) -> Vec<Failure> {
    let mut failures = Vec::new();
    for finding in findings.iter().filter(|finding| finding.server.is_some()) {
        let failure = Failure {
            name: finding.check.name().to_owned(),
            check: finding.topic.to_owned(),
            text: redactor.apply(&finding.text()),
        };
        let is_lasting = finding.status == Status::Failed && !finding.check.is_momentary();
        if is_lasting && !failures.contains(&failure) {
            failures.push(failure);
        }
    }
    failures
}

/// Returns each distinct warning once, with the servers that it applies to.
fn warnings(examination: &Examination, redactor: &Redactor) -> Vec<Warning> {
    let mut warnings: Vec<Warning> = Vec::new();
    for finding in examination.findings.iter().filter(|f| f.is_warning()) {
        let server = finding.server.as_ref().and_then(|server| redactor.server_name(server));
        let server = server.map(str::to_owned);
        let check = finding.topic.to_owned();
        let text = redactor.apply(&finding.text());
        match warnings.iter_mut().find(|known| known.check == check && known.text == text) {
            Some(known) => known.servers.extend(server),
            None => warnings.push(Warning { check, servers: Vec::from_iter(server), text }),
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::doctor::Member;

    #[test]
    fn servers_are_numbered_and_equal_warnings_are_merged() {
        let mut examination = Examination::default();
        let warning = |check, text: &str| Finding::new(check, Status::Failed, text);
        for host in ["alpha", "beta", "gamma"] {
            let addresses = vec![format!("{host}:1"), format!("{host}.internal:1")];
            let description = Some(format!("member `{host}`"));
            examination.members.push(Member { description, addresses });
        }
        for name in ["beta.internal:1", "delta:1"] {
            let mut server = crate::backend::Server::new(name);
            server.version = Some("3.4".to_owned());
            server.add_detail("role", "a follower of alpha:1");
            server.add_detail("jobs", "none");
            examination.servers.push(server);
            examination.findings.push(warning(Check::NoFsync, "no fsync").on(name));
        }
        let unreachable = "gamma:1 (member `gamma`) is unreachable";
        examination.findings.push(warning(Check::Health, unreachable));

        let mut verdict = Verdict::plain(Rating::Unknown, "alpha:1 is down");
        verdict.obstacles.push("beta:1 is down".to_owned());
        let Inspection { deployment, verdict, .. } =
            Inspection::new("etcd://alpha:1", &examination, verdict);
        assert_eq!(verdict.reason, "server 1 is down");
        assert_eq!(verdict.obstacles, ["server 2 is down"]);
        let settings = serde_json::json!([{"check": "role", "text": "a follower of server 1"}]);
        let expected = serde_json::json!({
            "servers": [
                {"name": "server 1", "role": "member", "version": null, "settings": []},
                {"name": "server 2", "role": "member", "version": "3.4", "settings": settings},
                {"name": "server 3", "role": "member", "version": null, "settings": []},
                {"name": "server 4", "role": null, "version": "3.4", "settings": settings},
            ],
            "warnings": [
                {"check": "disk", "servers": ["server 2", "server 4"], "text": "no fsync"},
                {"check": "server", "servers": [], "text": "server 3 (member) is unreachable"},
            ],
            "checks": Check::ALL.iter().map(|check| check.name()).collect::<Vec<_>>(),
            "failures": [{"name": "no-fsync", "check": "disk", "text": "no fsync"}],
        });
        assert_eq!(serde_json::to_value(&deployment).unwrap(), expected);
        assert_eq!(deployment.lasting_warnings().count(), 1);
    }
}
