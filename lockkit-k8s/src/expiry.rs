//! Decides when a Lease may be taken over. The API server never expires one.
//!
//! The holder counts its lease from before its last write. Each of two rules proves that the Lease's
//! duration has passed since that write, without using a client's wall clock:
//!
//! 1. This client first saw the current version that long ago, on its monotonic clock.
//! 2. The API server's time is that far beyond its own stamp of the write.
//!
//! A takeover is conditional on the version that the rules were applied to.

use std::collections::HashMap;
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Holder};

use crate::client::ResponseTime;
use crate::format::Record;

/// The number of Leases in one generation of the history. Forgetting one only delays its takeover.
const GENERATION: usize = 4096;

/// One version of a Lease, and when it expires.
#[derive(Debug, Clone)]
pub(crate) struct Observed {
    pub(crate) record: Record,
    expires: BootInstant,
}

impl Observed {
    pub(crate) fn expires_in(&self) -> Duration {
        self.expires.since(BootInstant::now())
    }

    pub(crate) fn is_held(&self) -> bool {
        !self.record.identity().is_empty() && !self.expires_in().is_zero()
    }

    pub(crate) fn holder(&self) -> Option<Holder> {
        let mut holder = self.is_held().then(|| self.record.holder())?;
        holder.expires_in = (self.expires != BootInstant::FAR_FUTURE).then(|| self.expires_in());
        Some(holder)
    }

    /// Keeps the expiry of an `earlier` observation, if that is of the same version.
    pub(crate) fn or_as_seen_in(mut self, earlier: &Self) -> Self {
        if version(&self.record) == version(&earlier.record) {
            self.expires = self.expires.min(earlier.expires);
        }
        self
    }
}

/// The expiries of the Leases that a client has read recently.
#[derive(Debug)]
pub(crate) struct Expiries {
    clock_skew: Duration,
    /// The current and the previous generation. Each maps a name to a version and its expiry.
    history: Mutex<[HashMap<String, (String, BootInstant)>; 2]>,
}

impl Expiries {
    pub(crate) fn new(clock_skew: Duration) -> Self {
        Self { clock_skew, history: Mutex::default() }
    }

    /// Applies both rules to one response.
    pub(crate) fn evaluate(&self, record: Record, time: ResponseTime) -> Observed {
        // Both times are rounded down, so the write may be up to a second younger than it seems.
        let margin = self.clock_skew.saturating_add(Duration::from_secs(1));
        let age = time.date.zip(record.write_stamp()).map(|(now, at)| now.saturating_sub(at));
        let age = Duration::from_secs(age.and_then(|age| age.try_into().ok()).unwrap_or(0));
        let expires = record.duration().map_or(BootInstant::FAR_FUTURE, |duration| {
            time.received + duration.saturating_sub(age.saturating_sub(margin))
        });
        Observed { record, expires }
    }

    /// Like [`evaluate`](Self::evaluate), but also uses earlier reads of the same version.
    pub(crate) fn observe(&self, record: Record, time: ResponseTime) -> Observed {
        let mut observed = self.evaluate(record, time);
        if observed.record.identity().is_empty() {
            return observed;
        }
        let (name, version) = (observed.record.name(), version(&observed.record));
        let [current, previous] = &mut *self.history.lock();
        let earlier = current.get(name).or_else(|| previous.get(name));
        if let Some((_, expires)) = earlier.filter(|(seen, _)| *seen == version) {
            observed.expires = observed.expires.min(*expires);
        }
        if current.len() >= GENERATION {
            *previous = std::mem::take(current);
        }
        current.insert(name.to_owned(), (version, observed.expires));
        observed
    }
}

/// Includes `renewTime`, because a restored cluster reuses resource versions.
fn version(record: &Record) -> String {
    [record.uid(), record.version(), record.renew_time()].join("/")
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::Timestamp;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        /// Times are in milliseconds. `ahead` is the offset of the reader's API server.
        #[test]
        fn a_lease_expires_soon_after_its_duration_but_never_before(
            written in 10_000..20_000_i64,
            age in 0..20_000_u32,
            ahead in -2000..=2000_i64,
            seconds in 1..10_u64,
        ) {
            let stamp = Timestamp::from_second(written / 1000).unwrap().to_string();
            let fields = json!([{ "time": "1970-01-01T00:00:01Z" }, { "time": stamp }]);
            let record = Record::parse(json!({
                "metadata": { "name": "a", "uid": "u", "resourceVersion": "1", "managedFields": fields },
                "spec": { "holderIdentity": "h", "leaseDurationSeconds": seconds },
            }));
            let start = BootInstant::from_nanos(1);
            let time = ResponseTime {
                received: start + Duration::from_millis(age.into()),
                date: Some((written + i64::from(age) + ahead) / 1000),
            };
            let observed = Expiries::new(Duration::from_secs(2)).evaluate(record.unwrap(), time);
            let end = start + Duration::from_secs(seconds);
            prop_assert!(observed.expires >= end);
            prop_assert!(observed.expires <= time.received.max(end + Duration::from_secs(6)));
        }
    }
}
