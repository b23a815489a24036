//! How a client reacts to the findings about its deployment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Core;
use crate::backend::Names;
use crate::types::{Check, Error, EventKind, Finding, Key, Level, Result, Status, encoding};
use crate::util::{Mutex, redact};

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Those that caused a refusal, or are warnings, whether acknowledged or not.
    reported: Mutex<Vec<Finding>>,
    /// One [bit](Check::bit) per check, in addition to those in the settings.
    acknowledged: AtomicU64,
}

fn warning(finding: &Finding) -> String {
    format!("{finding} [{}]", finding.check.name())
}

/// # For backends: warnings and findings
impl Core {
    /// Reports a configuration that works but weakens a guarantee. `message` names the cause and
    /// the remedy. Each distinct message is logged once through `tracing`, with the target
    /// `lockkit`.
    pub fn warn(&self, message: impl Into<Arc<str>>) {
        let message = message.into();
        let mut warnings = self.0.warnings.lock();
        let is_new = !warnings.contains(&message);
        if is_new {
            warnings.push(Arc::clone(&message));
        }
        drop(warnings);

        if let Some((parent, label)) = self.parent() {
            return parent.warn(format!("{label}: {message}"));
        }
        let guests = self.guests();
        if !guests.is_empty() {
            return guests.iter().for_each(|guest| guest.warn(Arc::clone(&message)));
        }
        if is_new {
            self.0.client.events.log_warning(Arc::clone(&message));
        }
        self.0.client.events.emit(|| (None, EventKind::Warning { message }));
    }

    /// Warns, once per client, if the [`encoding`] changes `key`. It applies only
    /// if the client's `prefix` is empty and `names` is not set, which suggests that the locks are
    /// shared with another library.
    pub fn warn_if_encoded(&self, key: &Key, prefix: &str, names: Option<Names>) {
        let warned = &self.0.warned_of_encoding;
        if names.is_some() || !prefix.is_empty() || warned.load(Ordering::Relaxed) {
            return;
        }
        if key.encoded() != key.as_str() && !warned.swap(true, Ordering::Relaxed) {
            let stored = encoding::encode(&redact(key.as_str())).into_owned();
            let key = key.redacted();
            self.warn(format!(
                "`{key}` is stored as `{stored}`, so it does not exclude another library's lock of \
                 the same name; set `names=raw` to share such locks (on all lockkit clients at once, \
                 because the two forms do not exclude each other), or `names=encoded` to silence \
                 this warning"
            ));
        }
    }

    /// Emits the warning for `finding`, if its level has one and it is not acknowledged.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if failover safety is required and the
    /// finding contradicts that, even if it is acknowledged. The backend must not use the server.
    pub fn report(&self, finding: &Finding) -> Result<()> {
        let is_unverified = finding.level == Level::Unverified && self.requires_failover_safety();
        if finding.level == Level::FailoverRisk || is_unverified {
            self.check_failover_risk(&finding.to_string()).inspect_err(|_| self.keep(finding))?;
        }
        if finding.level >= Level::Warning {
            self.warn_about(finding);
        }
        Ok(())
    }

    /// Like [`report`](Self::report), for a warning that refuses nothing.
    pub fn warn_about(&self, finding: &Finding) {
        self.keep(finding);
        if !self.is_acknowledged(finding.check) {
            self.warn(warning(finding));
        }
    }

    /// Checks whether `findings` allow new locks. Renewals, releases and resumed claims need no check,
    /// because a refusal must not cost a held lock.
    ///
    /// # Errors
    /// [`Error::Configuration`] for the first [refusal](Finding::refusal) that is not acknowledged.
    pub fn check_refusals(&self, findings: &[Finding]) -> Result<()> {
        let refuses = |finding: &&Finding| finding.refuses && !self.is_acknowledged(finding.check);
        let Some(finding) = findings.iter().find(refuses) else { return Ok(()) };
        self.keep(finding);
        Err(Error::configuration(format!(
            "no lock is granted: {finding}; to accept the risk instead, add `acknowledge={}` to \
             the URL",
            finding.check.name()
        )))
    }

    fn keep(&self, finding: &Finding) {
        let mut reported = self.backend().0.findings.reported.lock();
        if !reported.contains(finding) {
            reported.push(finding.clone());
        }
    }

    /// Suppresses this client's warnings about `check`.
    pub fn acknowledge(&self, check: Check) {
        self.backend().0.findings.acknowledged.fetch_or(check.bit(), Ordering::Relaxed);
    }

    /// Whether the warnings about `check` are suppressed.
    pub fn is_acknowledged(&self, check: Check) -> bool {
        self.acknowledged() & check.bit() != 0
    }

    /// One [bit](Check::bit) for each check whose warnings are suppressed.
    pub(super) fn acknowledged(&self) -> u64 {
        let added = self.backend().0.findings.acknowledged.load(Ordering::Relaxed);
        added | self.settings().acknowledged
    }

    /// Returns the findings behind all warnings and refusals so far, including the acknowledged ones.
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut explained: Vec<Arc<str>> = Vec::new();
        for core in self.stores() {
            let label = core.parent().map_or_default(|(_, label)| format!("{label}: "));
            let reported = core.0.findings.reported.lock().clone();
            for finding in reported {
                explained.push(format!("{label}{}", warning(&finding)).into());
                findings.push(finding);
            }
        }
        let others = self.warnings().into_iter().filter(|message| !explained.contains(message));
        findings
            .extend(others.map(|message| Finding::new(Check::Other, Status::Failed, &*message)));
        findings
    }
}
