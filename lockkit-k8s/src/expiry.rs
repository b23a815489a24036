//! Decides when a Lease may be taken over. The API server never expires one.
//!
//! The holder counts its lease from before its last write. Each of two rules proves that the Lease's
//! duration has passed since that write, without using a client's wall clock:
//!
//! 1. This client first saw the current version that long ago, on its monotonic clock.
//! 2. The API server's time is that far beyond its own stamp of the write. That time comes from the
//!    `Date` header, which a proxy may set, so this needs a dry run that has just compared it with
//!    a stamp. Without one, it only predicts the expiry.
//!
//! A takeover is conditional on the version that the rules were applied to.
//!
//! A user who may only read cannot make the dry run, and takes over nothing. Its reports apply the
//! second rule if the local clock confirms `Date`.
//!
//! Neither rule uses `renewTime`, which comes from the holder's clock. The second rule subtracts
//! any lead of `Date` that the dry run shows.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Holder};

use crate::client::ResponseTime;
use crate::format::Record;

/// The number of Leases in one generation of the history. Forgetting one only delays its takeover.
const GENERATION: usize = 4096;

/// The least time that a Lease has left while its expiry is only predicted.
const UNPROVEN: Duration = Duration::from_millis(200);

/// When one version of a Lease expires, by all reads of it.
#[derive(Debug, Clone, Copy)]
struct Expiry {
    /// By the first rule.
    certain: BootInstant,
    /// By the second rule.
    predicted: BootInstant,
}

/// One version of a Lease, and when it expires.
#[derive(Debug, Clone)]
pub(crate) struct Observed {
    pub(crate) record: Record,
    expires: BootInstant,
    /// By the second rule, if the user may not make its dry run.
    expires_for_reader: Option<BootInstant>,
}

impl Observed {
    /// Returns the observation for a report. No takeover may depend on it.
    pub(crate) fn for_report(self) -> Self {
        let expires = self.expires_for_reader.map_or(self.expires, |at| at.min(self.expires));
        Self { expires, ..self }
    }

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
    /// By how many seconds `Date` may be ahead of the server's clock, once a write has shown that.
    date_lead: Mutex<Option<i64>>,
    /// The current and the previous generation. Each maps a name to a version and its expiry.
    history: Mutex<[HashMap<String, (String, Expiry)>; 2]>,
}

impl Expiries {
    pub(crate) fn new(clock_skew: Duration) -> Self {
        Self { clock_skew, date_lead: Mutex::default(), history: Mutex::default() }
    }

    /// Learns how far `Date` is ahead of the server, from the response to a write and the `stamp` of that
    /// write. Returns whether the response has both times.
    pub(crate) fn compare_date(&self, stamp: Option<i64>, time: ResponseTime) -> bool {
        let Some((date, stamp)) = time.date.zip(stamp) else { return false };
        let lead = date.saturating_sub(stamp);
        // Both times are rounded down, so equal clocks can differ by one.
        *self.date_lead.lock() = Some(if lead > 1 { lead.saturating_add(1) } else { 0 });
        true
    }

    /// Whether `record` seems to have expired by the second rule, which a dry run must confirm.
    pub(crate) fn needs_comparison(&self, record: &Record, time: ResponseTime) -> bool {
        !record.identity().is_empty()
            && record.duration().is_some_and(|duration| self.age(record, time, 0) >= duration)
    }

    /// The least time since the last write of `record`, if `Date` is `lead` seconds ahead.
    fn age(&self, record: &Record, time: ResponseTime, lead: i64) -> Duration {
        // Both times are rounded down, so the write may be up to a second younger than it seems.
        let margin = self.clock_skew.saturating_add(Duration::from_secs(1));
        let times = time.date.zip(record.write_stamp());
        let age = times.map_or(0, |(now, at)| now.saturating_sub(at).saturating_sub(lead));
        Duration::from_secs(age.try_into().unwrap_or(0)).saturating_sub(margin)
    }

    /// Applies both rules to one response.
    pub(crate) fn evaluate(&self, record: Record, time: ResponseTime) -> Observed {
        let lead = *self.date_lead.lock();
        let age = lead.map_or(Duration::ZERO, |lead| self.age(&record, time, lead));
        let expires = record.duration().map_or(BootInstant::FAR_FUTURE, |duration| {
            time.received + duration.saturating_sub(age)
        });
        Observed { record, expires, expires_for_reader: None }
    }

    /// Applies the second rule for a user who may only read, with the earlier of `Date` and `now`.
    pub(crate) fn as_reader(
        &self,
        mut observed: Observed,
        time: ResponseTime,
        now: SystemTime,
    ) -> Observed {
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let lead = time.date.map_or(0, |date| date.saturating_sub_unsigned(now).max(0));
        let age = self.age(&observed.record, time, lead);
        let remaining = observed.record.duration().map(|duration| duration.saturating_sub(age));
        observed.expires_for_reader = remaining.map(|remaining| time.received + remaining);
        observed
    }

    /// Like [`evaluate`](Self::evaluate), but also uses earlier reads of the same version.
    /// `is_compared` is whether `Date` has been compared with a stamp since this read.
    pub(crate) fn observe(
        &self,
        record: Record,
        time: ResponseTime,
        is_compared: bool,
    ) -> Observed {
        let certain = record.duration().map_or(BootInstant::FAR_FUTURE, |ttl| time.received + ttl);
        let mut observed = self.evaluate(record, time);
        if observed.record.identity().is_empty() {
            return observed;
        }
        let is_proven = is_compared && observed.expires <= time.received;
        let mut expiry = Expiry { certain, predicted: observed.expires };
        let name = observed.record.name();
        let version = version(&observed.record);
        let [current, previous] = &mut *self.history.lock();
        let earlier = current.get(name).or_else(|| previous.get(name));
        if let Some((_, earlier)) = earlier.filter(|(seen, _)| *seen == version) {
            expiry.certain = expiry.certain.min(earlier.certain);
            expiry.predicted = expiry.predicted.min(earlier.predicted);
        }
        if current.len() >= GENERATION {
            *previous = std::mem::take(current);
        }
        current.insert(name.to_owned(), (version, expiry));
        if !is_proven {
            observed.expires =
                expiry.predicted.max(BootInstant::now() + UNPROVEN).min(expiry.certain);
        }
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

    /// A Lease of 30 s that was written at second 10.
    fn held_lease() -> Record {
        let fields = json!([{ "time": "1970-01-01T00:00:10Z" }]);
        let record = Record::parse(json!({
            "metadata": { "name": "a", "uid": "u", "resourceVersion": "1", "managedFields": fields },
            "spec": { "holderIdentity": "h", "leaseDurationSeconds": 30 },
        }));
        record.unwrap()
    }

    /// The proxy's clock has stepped ahead since the client's last write.
    #[test]
    fn an_earlier_comparison_does_not_prove_an_expiry() {
        let record = held_lease();
        let at = |date| ResponseTime { received: BootInstant::now(), date: Some(date) };
        let expiries = Expiries::new(Duration::from_secs(2));
        let has_expired = |is_compared| {
            let time = at(70);
            expiries.observe(record.clone(), time, is_compared).expires <= time.received
        };
        expiries.compare_date(Some(5), at(5));
        assert!(expiries.needs_comparison(&record, at(70)) && !has_expired(false));
        expiries.compare_date(Some(10), at(70));
        assert!(!has_expired(true));
        expiries.compare_date(Some(70), at(70));
        assert!(has_expired(true));
    }

    #[test]
    fn a_reader_reports_an_expiry_only_if_both_clocks_show_it() {
        let record = held_lease();
        let expiries = Expiries::new(Duration::from_secs(2));
        for (date, local, is_held) in [(70, 70, false), (70, 20, true), (20, 70, true)] {
            let time = ResponseTime { received: BootInstant::now(), date: Some(date) };
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(local);
            let observed = expiries.observe(record.clone(), time, false);
            let observed = expiries.as_reader(observed, time, now);
            assert!(observed.is_held(), "it may be taken over");
            assert_eq!(observed.for_report().is_held(), is_held, "{date}, {local}");
        }
    }

    proptest! {
        /// Times are in milliseconds. `ahead` is the offset of the reader's API server.
        #[test]
        fn a_lease_expires_soon_after_its_duration_but_never_before(
            written in 10_000..20_000_i64,
            age in 0..20_000_u32,
            ahead in -2000..=2000_i64,
            seconds in 1..10_u64,
            proxy in prop_oneof![Just(0), 2..100_i64],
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
                date: Some((written + i64::from(age) + ahead) / 1000 + proxy),
            };
            let record = record.unwrap();
            let expiries = Expiries::new(Duration::from_secs(2));
            let end = start + Duration::from_secs(seconds);
            prop_assert!(expiries.evaluate(record.clone(), time).expires >= end);

            let response = ResponseTime { received: start, date: Some(5 + proxy) };
            prop_assert!(expiries.compare_date(Some(5), response));
            let observed = expiries.evaluate(record, time);
            prop_assert!(observed.expires >= end);
            let delay = Duration::from_secs(if proxy == 0 { 6 } else { 7 });
            prop_assert!(observed.expires <= time.received.max(end + delay));
        }
    }
}
