//! Determines the current primary from the sentinels' reports, which may disagree.

use std::time::{Duration, Instant};

use lockkit_core::support::redact;
use lockkit_core::url::Address;
use redis::{Cmd, Value};

use crate::client::request::command;
use crate::error::{BackendError, server_error};
use crate::format::reply;

/// The primary according to one sentinel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PrimaryReport {
    pub(super) address: Address,
    /// Increases with every failover, so the higher epoch identifies the newer report.
    pub(super) epoch: u64,
}

/// How long a majority must report a lower epoch before the client accepts it. Sentinels
/// synchronize within two seconds, so a longer regression means that they were reconfigured.
const EPOCH_RESET_DELAY: Duration = Duration::from_secs(5);

/// The commands that discover the primary. The first returns a new address as soon as the replica
/// is promoted. The second provides the epoch, but keeps the old address until all replicas are
/// reconfigured.
pub(super) fn discovery_commands(master: &str) -> Vec<Cmd> {
    vec![
        command(&[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", master.as_bytes()]),
        command(&[b"SENTINEL", b"MASTER", master.as_bytes()]),
    ]
}

/// Parses the replies to [`discovery_commands`].
pub(super) fn parse(
    sentinel: &Address,
    master: &str,
    replies: &[Value],
) -> Result<PrimaryReport, BackendError> {
    let address = match replies.first() {
        Some(Value::Nil) => {
            return Err(BackendError::configuration(format!(
                "the sentinel at {sentinel} monitors no primary named `{}`; the URL's path must \
                 match the name in `sentinel monitor`",
                redact(master).escape_debug()
            )));
        }
        Some(Value::ServerError(error)) => {
            return Err(if error.details().is_some_and(|text| text.contains("unknown command")) {
                BackendError::configuration(format!(
                    "{sentinel} is not a sentinel; use the sentinel's port, usually 26379"
                ))
            } else {
                server_error(sentinel, error)
            });
        }
        Some(Value::Array(parts)) => match &parts[..] {
            [host, port] => parse_address(host, port),
            _ => None,
        },
        _ => None,
    };
    let address = address.ok_or_else(|| {
        BackendError::rejected(format!("{sentinel} sent a malformed primary address"))
    })?;
    Ok(PrimaryReport { address, epoch: replies.get(1).and_then(parse_epoch).unwrap_or(0) })
}

fn parse_address(host: &Value, port: &Value) -> Option<Address> {
    let host = reply::text(host).ok()?;
    let port = reply::text(port).ok()?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    (!host.is_empty()).then_some(Address { host, port })
}

/// Returns `None` if the user may not run `SENTINEL MASTER`.
fn parse_epoch(description: &Value) -> Option<u64> {
    field(description, "config-epoch")?.parse().ok()
}

/// Looks up `name` in a flat array of alternating names and values.
pub(super) fn field(description: &Value, name: &str) -> Option<String> {
    let Value::Array(parts) = description else { return None };
    let (pairs, _) = parts.as_chunks();
    let [_, value] = pairs.iter().find(|[key, _]| reply::text(key).is_ok_and(|key| key == name))?;
    reply::text(value).ok()
}

/// Tracks the report that the client currently accepts.
#[derive(Debug, Default)]
pub(super) struct PrimaryTracker {
    accepted: Option<PrimaryReport>,
    /// Since when the sentinels have reported only lower epochs.
    older_since: Option<Instant>,
}

impl PrimaryTracker {
    /// The primary's address, or `None` before the first report.
    pub(super) fn address(&self) -> Option<&Address> {
        self.accepted.as_ref().map(|report| &report.address)
    }

    /// Whether the accepted epoch is higher than that of every report.
    pub(super) fn is_newer_than(&self, reports: &[PrimaryReport]) -> bool {
        self.accepted
            .as_ref()
            .is_some_and(|accepted| reports.iter().all(|report| report.epoch < accepted.epoch))
    }

    /// Processes `reports` and returns whether the primary changed.
    ///
    /// A partitioned or lagging sentinel still reports the old primary, so the highest epoch wins
    /// regardless of arrival order. A lower epoch is accepted only after a majority has reported
    /// lower epochs for [`EPOCH_RESET_DELAY`].
    pub(super) fn update(
        &mut self,
        reports: &[PrimaryReport],
        sentinel_count: usize,
        now: Instant,
    ) -> bool {
        let Some(newest) = reports.iter().map(|report| report.epoch).max() else { return false };
        if let Some(accepted) = &self.accepted {
            let older = newest < accepted.epoch;
            if older && reports.len() <= sentinel_count / 2 {
                return false;
            }
            if older && now.duration_since(*self.older_since.get_or_insert(now)) < EPOCH_RESET_DELAY
            {
                return false;
            }
            self.older_since = None;
            if reports.contains(accepted) && !older {
                return false;
            }
        }
        let new = reports.iter().find(|report| report.epoch == newest);
        let changed = new.map(|report| &report.address) != self.address();
        self.accepted = new.cloned();
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> Address {
        Address { host: "h".to_owned(), port }
    }

    fn report(port: u16, epoch: u64) -> PrimaryReport {
        PrimaryReport { address: addr(port), epoch }
    }

    fn bytes(text: &str) -> Value {
        Value::BulkString(text.as_bytes().to_vec())
    }

    #[test]
    fn the_highest_epoch_wins() {
        let mut tracker = PrimaryTracker::default();
        let now = Instant::now();
        assert!(!tracker.update(&[], 1, now));
        assert!(tracker.update(&[report(1, 3), report(2, 4), report(1, 3)], 1, now));
        assert_eq!(tracker.address(), Some(&addr(2)));
        assert!(!tracker.update(&[], 1, now), "no reports");
        assert!(!tracker.update(&[report(1, 3)], 1, now), "a lagging sentinel");
        assert_eq!(tracker.address(), Some(&addr(2)));
        assert!(!tracker.update(&[report(2, 5)], 1, now), "the same primary with a higher epoch");
        assert!(!tracker.update(&[report(1, 4)], 1, now), "epoch 4 is now outdated");
        assert!(tracker.update(&[report(1, 4), report(3, 6)], 1, now));
        assert_eq!(tracker.address(), Some(&addr(3)));
    }

    #[test]
    fn reconfigured_sentinels_are_eventually_trusted() {
        let mut tracker = PrimaryTracker::default();
        let start = Instant::now();
        let almost = start + EPOCH_RESET_DELAY - Duration::from_millis(1);
        tracker.update(&[report(1, 7)], 1, start);
        assert!(!tracker.update(&[report(2, 0)], 1, start));
        assert!(!tracker.update(&[report(2, 0)], 1, almost));
        // A report with the accepted epoch shows that the other sentinels are only lagging.
        assert!(!tracker.update(&[report(1, 7), report(2, 0)], 1, almost));
        assert!(!tracker.update(&[report(2, 0)], 1, start + EPOCH_RESET_DELAY));
        assert!(tracker.update(&[report(2, 0)], 1, start + EPOCH_RESET_DELAY * 2));
        assert_eq!(tracker.address(), Some(&addr(2)));
    }

    /// The minority may be in the same partition as the old primary.
    #[test]
    fn a_minority_with_a_lower_epoch_is_never_trusted() {
        let mut tracker = PrimaryTracker::default();
        let start = Instant::now();
        tracker.update(&[report(2, 8), report(2, 8)], 3, start);
        for minutes in 1..9 {
            let now = start + Duration::from_secs(60 * minutes);
            assert!(!tracker.update(&[report(1, 7)], 3, now));
        }
        assert_eq!(tracker.address(), Some(&addr(2)));
    }

    #[test]
    fn equal_epochs_prefer_the_current_primary() {
        let mut tracker = PrimaryTracker::default();
        let now = Instant::now();
        tracker.update(&[report(1, 0)], 1, now);
        assert!(!tracker.update(&[report(2, 0), report(1, 0)], 1, now));
        assert!(
            tracker.update(&[report(2, 0)], 1, now),
            "the sentinels now monitor another address"
        );
    }

    #[test]
    fn replies_are_parsed() {
        let sentinel = addr(26379);
        let description = ["name", "m", "config-epoch", "12", "quorum", "2"].map(bytes);
        let replies =
            [Value::Array(vec![bytes("::1"), bytes("6379")]), Value::Array(description.into())];
        let parsed = parse(&sentinel, "m", &replies).unwrap();
        assert_eq!(
            parsed,
            PrimaryReport { address: Address { host: "::1".into(), port: 6379 }, epoch: 12 }
        );
        assert_eq!(
            parse(&sentinel, "m", &replies[..1]).unwrap().epoch,
            0,
            "SENTINEL MASTER is optional"
        );
    }

    #[test]
    fn malformed_replies_are_errors() {
        for malformed in [
            vec![],
            vec![Value::Okay],
            vec![Value::Array(vec![bytes("h")])],
            vec![Value::Array(vec![bytes("h"), bytes("0")])],
            vec![Value::Array(vec![bytes(""), bytes("1")])],
            vec![Value::Array(vec![bytes("h"), bytes("70000")])],
        ] {
            let error = parse(&addr(1), "m", &malformed).unwrap_err();
            assert!(error.is_retryable(), "{malformed:?}: {error:?}");
        }
        let unknown = parse(&addr(1), "orders", &[Value::Nil]).unwrap_err();
        assert!(!unknown.is_retryable() && format!("{unknown:?}").contains("`orders`"));
    }
}
