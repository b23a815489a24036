//! The offsets of the store's clocks, as far as responses reveal them.

use std::time::Duration;

use super::Core;
use crate::machine::timing;
use crate::types::{Check, ClockSample, Finding, LeaseKind, Status};
use crate::util::rounded;

/// # For backends: the store's clocks
impl Core {
    /// Keeps a sample of the store's clock, which a response has provided at no cost.
    pub fn record_store_clock(&self, reading: Option<ClockSample>) {
        if reading.is_some() {
            *self.0.store_clock.lock() = reading;
        }
    }

    /// For each store with a sample, the smallest possible offset, and whether the local clock is ahead.
    pub(crate) fn clock_offsets(&self) -> impl Iterator<Item = (Duration, bool)> {
        let samples = self.stores().into_iter().filter_map(|core| *core.0.store_clock.lock());
        samples.map(|reading| {
            let (offset, is_ahead) = reading.difference();
            (offset.saturating_sub(reading.within), is_ahead)
        })
    }

    /// Compares the clocks of named servers, each of which may come to decide when a lock expires.
    /// Returns `None` if there is nothing to compare, or if locks do not expire by a clock.
    pub fn compare_clocks(&self, clocks: &[(String, ClockSample)]) -> Option<Finding> {
        if clocks.len() < 2 || self.capabilities().lease != LeaseKind::Expires {
            return None;
        }
        let pairs = clocks.iter().flat_map(|a| clocks.iter().map(move |b| (a, b)));
        let leads = pairs.map(|(a, b)| (min_lead(&a.1, &b.1), &a.0, &b.0));
        let (lead, ahead, behind) = leads.max()?;
        let margin = timing::margin(self.settings().ttl);
        if lead <= margin {
            let text = format!("no two servers' clocks were found to differ by {margin:?}");
            return Some(Finding::new(Check::ClockSkew, Status::Passed, text));
        }
        let cause = format!(
            "the clock of {ahead} is at least {:?} ahead of that of {behind}, which exceeds the \
             margin of {margin:?}: a lock that moves to that server expires early, so two clients \
             can hold the same key",
            rounded(lead)
        );
        Some(Finding::warning(Check::ClockSkew, cause, "synchronize the servers' clocks"))
    }
}

/// By how much the first clock is certainly ahead of the second.
fn min_lead(first: &ClockSample, second: &ClockSample) -> Duration {
    let signed = |reading: &ClockSample| match reading.difference() {
        (offset, true) => -offset.as_secs_f64(),
        (offset, false) => offset.as_secs_f64(),
    };
    let lead = Duration::try_from_secs_f64(signed(first) - signed(second)).unwrap_or_default();
    lead.saturating_sub(first.within + second.within)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::backend::Settings;
    use crate::types::{Capabilities, Consistency};

    /// Each clock has an offset and an uncertainty in milliseconds. The margin is 302 ms.
    fn compare(lease: LeaseKind, clocks: &[(u64, u64)]) -> Option<Status> {
        let capabilities = Capabilities::new("store", Consistency::Cp(""), lease);
        let here = SystemTime::now();
        let clock = |&(offset, within): &(u64, u64)| {
            let there = here - Duration::from_secs(60) + Duration::from_millis(offset);
            (String::new(), ClockSample { there, here, within: Duration::from_millis(within) })
        };
        let clocks: Vec<_> = clocks.iter().map(clock).collect();
        let finding = Core::new(capabilities, Settings::default()).compare_clocks(&clocks);
        finding.map(|finding| finding.status)
    }

    #[test]
    fn only_a_proven_difference_between_deciding_clocks_fails() {
        let expiring = |clocks| compare(LeaseKind::Expires, clocks);
        assert_eq!(expiring(&[(0, 1), (290, 1)]), Some(Status::Passed));
        assert_eq!(expiring(&[(200, 1), (0, 1), (400, 1)]), Some(Status::Failed));
        assert_eq!(expiring(&[(59_000, 1), (61_000, 1)]), Some(Status::Failed));
        assert_eq!(expiring(&[(0, 1), (500, 400)]), Some(Status::Passed), "a slow response");
        assert_eq!(expiring(&[(0, 1)]), None);
        assert_eq!(compare(LeaseKind::Connection, &[(0, 1), (9000, 1)]), None);
    }
}
