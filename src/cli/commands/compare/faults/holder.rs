//! Starts and controls a holder process, and collects its history. Times are nanoseconds since
//! boot, which all processes share.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::support::Mutex;
use lockkit_measure::history::Process;
use serde::{Deserialize, Serialize};

use super::holder_program::SUBCOMMAND;
use crate::cli::process::exec_shim::current_exe;
use crate::{BootInstant, Request};

/// The first line of a holder's input. The URL may contain a password, so it is not an argument.
#[derive(Serialize, Deserialize)]
pub(super) struct Config {
    pub(super) url: String,
    pub(super) key: String,
    pub(super) ttl: Duration,
    /// Whether to [keep](Holder::keep) the first lock.
    pub(super) keep: bool,
}

/// A request with the short TTL of a trial, which the URL's stop margin might not fit into.
pub(super) fn request(key: &str, ttl: Duration) -> Request {
    Request::new(key).ttl(ttl).stop_margin(Duration::ZERO)
}

/// A line of a holder's output.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Connected,
    /// A new grant, or the current state of the last one.
    Grant(Grant),
    /// A write under the last grant.
    Write(u64),
    /// The client has found a grace period.
    GracePeriod(Span),
    /// `kind` names the operation and the reason.
    Error {
        kind: String,
        message: String,
        permanent: bool,
    },
}

/// An interval of time.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Span {
    pub(super) from: u64,
    pub(super) until: u64,
}

/// A holder's observations of one guard.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(in super::super) struct Grant {
    /// When the acquire was called. This identifies the grant.
    pub(super) requested: u64,
    pub(super) from: u64,
    /// The last time at which the guard is known to have been valid.
    pub(super) until: u64,
    pub(super) deadline: u64,
    pub(in super::super) fence: Option<u64>,
    /// Whether the guard was still valid when the holder started to release it.
    pub(super) released: bool,
    /// When the holder was notified of a loss.
    pub(super) notified: Option<u64>,
}

/// Everything that one holder has reported.
#[derive(Debug, Clone, Default)]
pub(super) struct History {
    pub(super) connected: bool,
    pub(super) grants: Vec<Grant>,
    /// The index of the grant, and the time.
    pub(super) writes: Vec<(usize, u64)>,
    pub(super) grace_periods: Vec<Span>,
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) last_error: Option<String>,
    /// Whether an error has occurred that a retry cannot fix.
    pub(super) failed: bool,
}

impl History {
    fn record(&mut self, message: Message) {
        match message {
            Message::Connected => self.connected = true,
            Message::Grant(grant) => {
                self.grants.pop_if(|last| last.requested == grant.requested);
                self.grants.push(grant);
            }
            Message::Write(at) => {
                self.writes.extend(self.grants.len().checked_sub(1).map(|grant| (grant, at)));
            }
            Message::GracePeriod(span) => self.grace_periods.push(span),
            Message::Error { kind, message, permanent } => {
                self.failed |= permanent;
                *self.errors.entry(kind).or_default() += 1;
                self.last_error = Some(message);
            }
        }
    }
}

/// A process that acquires and releases one key in a loop. Dropping it kills the process.
pub(in super::super) struct Holder {
    pub(super) process: Process,
    pub(super) history: Arc<Mutex<History>>,
}

impl Holder {
    /// With `keep`, the process does not release its first lock.
    pub(in super::super) fn start(
        url: &str,
        key: &str,
        ttl: Duration,
        keep: bool,
    ) -> Result<Self, String> {
        let config = Config { url: url.to_owned(), key: key.to_owned(), ttl, keep };
        Self::spawn(&config).map_err(|error| format!("cannot start a holder process: {error}"))
    }

    fn spawn(config: &Config) -> io::Result<Self> {
        let mut command = Command::new(current_exe());
        // In its own process group, it does not receive the terminal's signals.
        command.arg0("lockkit").arg(SUBCOMMAND).process_group(0);

        let history = Arc::<Mutex<History>>::default();
        let reported = Arc::clone(&history);
        let mut process = Process::spawn(&mut command, move |lines| {
            for message in lines.filter_map(|line| serde_json::from_str(&line).ok()) {
                reported.lock().record(message);
            }
        })?;
        process.send(&serde_json::to_string(config)?)?;
        Ok(Self { process, history })
    }

    pub(in super::super) fn last_grant(&self) -> Option<Grant> {
        self.history.lock().grants.last().copied()
    }

    /// Whether the process considered its lock held at the time `at`.
    pub(in super::super) fn held_at(&self, at: u64) -> bool {
        self.history.lock().grants.iter().any(|grant| (grant.from..grant.until).contains(&at))
    }

    pub(in super::super) fn last_error(&self) -> Option<String> {
        self.history.lock().last_error.clone()
    }

    /// Makes the process keep its current lock until it is lost.
    pub(super) fn keep(&mut self) -> io::Result<()> {
        self.process.send("keep")
    }

    /// Whether waiting for a first grant is pointless.
    pub(in super::super) fn has_failed(&mut self) -> bool {
        self.process.has_exited() || self.history.lock().failed
    }

    /// Sends SIGKILL. An open hold lasts until now, or until its deadline if that is earlier.
    pub(in super::super) fn crash(&mut self) {
        let at = now();
        self.process.kill();
        if let Some(grant) = self.history.lock().grants.last_mut()
            && !grant.released
            && grant.notified.is_none()
        {
            grant.until = grant.until.max(at.min(grant.deadline));
        }
    }
}

pub(in super::super) fn now() -> u64 {
    BootInstant::now().as_nanos()
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Calls `poll` until it returns a value, for at most `limit`.
pub(in super::super) async fn wait_until<T>(
    limit: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Option<T> {
    let start = Instant::now();
    loop {
        let value = poll();
        if value.is_some() || start.elapsed() >= limit {
            return value;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
