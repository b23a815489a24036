//! Server diagnostics and cluster membership.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::{Check, Finding, Level, Status};

/// Diagnostics that a server reports. They are intended for operators, not for locking decisions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Server {
    /// The server's display name, without credentials.
    pub name: String,
    /// The server's version, such as `7.0.15`.
    pub version: Option<String>,
    /// A sample of the server's clock, if leases or fencing tokens depend on it.
    pub clock: Option<ClockSample>,
    /// The server's operation counter, which covers at least the time since it started.
    pub work: Option<OperationCounter>,
    /// The results of the checks of this server, which `lockkit doctor` shows.
    pub findings: Vec<Finding>,
}

impl Server {
    /// Describes a server, with all fields except the name unset.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Adds a `finding` about this server.
    pub fn add(&mut self, finding: Finding) {
        self.findings.push(finding.on(&self.name));
    }

    /// Adds a description that is no warning, under a `topic` such as `role`.
    pub fn add_detail(&mut self, topic: &'static str, text: impl Into<String>) {
        self.add(Finding::new(Check::Other, Status::Passed, text).topic(topic));
    }

    /// Returns the findings that are warnings.
    pub fn warnings(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.is_warning())
    }

    /// Records that another `host` of the deployment did not respond, so that no check covers it.
    pub fn add_unchecked_host(&mut self, host: impl fmt::Display) {
        let cause =
            format!("{host} could not be checked: it did not respond, or refused this client");
        let finding = Finding::new(Check::Settings, Status::NotChecked, cause);
        let finding =
            finding.remedy("run `lockkit doctor` on that host alone for the cause, or remove it");
        self.findings.push(finding.topic("server").level(Level::Danger));
    }
}

/// A cluster member, as reported by the other servers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's role, such as `replica`.
    pub role: String,
    /// The member's advertised client addresses, as `host:port`. The list is empty if the member
    /// has never started. The addresses may be reachable only from the servers' network.
    pub addresses: Vec<String>,
}

impl Member {
    /// Creates a member from its role and addresses.
    pub fn new(what: impl Into<String>, addresses: Vec<String>) -> Self {
        Self { role: what.into(), addresses }
    }
}

/// A sample of a server's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockSample {
    /// The server's time.
    pub there: SystemTime,
    /// The local time at the midpoint of the request.
    pub here: SystemTime,
    /// The uncertainty of the sample: half the round-trip time.
    pub within: Duration,
}

impl ClockSample {
    /// Creates a sample from the server's time `there` and the local time at which the request was
    /// `sent`. Call it as soon as the response arrives.
    pub fn new(there: SystemTime, sent: SystemTime) -> Self {
        let within = sent.elapsed().unwrap_or_default() / 2;
        Self { there, here: sent + within, within }
    }

    /// Like [`new`](Self::new), but takes a Unix timestamp in microseconds. Returns `None` if it is
    /// out of range.
    pub fn of_micros(micros: u64, sent: SystemTime) -> Option<Self> {
        let there = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(micros))?;
        Some(Self::new(there, sent))
    }

    /// Returns the clock skew, and whether the server's clock is behind the local one.
    pub fn difference(&self) -> (Duration, bool) {
        match self.there.duration_since(self.here) {
            Ok(ahead) => (ahead, false),
            Err(behind) => (behind.duration(), true),
        }
    }
}

/// A server's cumulative operation counter. Subtract two samples to measure load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperationCounter {
    /// The number of operations.
    pub done: u64,
    /// The unit, such as `commands`.
    pub what: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_compared_in_both_directions() {
        let here = SystemTime::now();
        let second = Duration::from_secs(1);
        let within = Duration::ZERO;
        let difference = |there| ClockSample { there, here, within }.difference();
        assert_eq!(difference(here + second), (second, false));
        assert_eq!(difference(here - second), (second, true));
        assert_eq!(ClockSample::of_micros(u64::MAX, here).map(|r| r.difference().1), Some(false));
    }
}
