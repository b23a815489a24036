//! The offset of the store's clock from the local one, as far as responses reveal it.

use std::time::Duration;

use super::Core;
use crate::types::Reading;

impl Core {
    /// Keeps a sample of the store's clock, which a response has provided at no cost.
    #[doc(hidden)]
    pub fn record_store_clock(&self, reading: Option<Reading>) {
        if reading.is_some() {
            *self.0.store_clock.lock() = reading;
        }
    }

    /// For each store with a sample, the smallest possible offset, and whether the local clock is ahead.
    pub(crate) fn clock_offsets(&self) -> impl Iterator<Item = (Duration, bool)> {
        let samples =
            self.parts().iter().chain([self]).filter_map(|core| *core.0.store_clock.lock());
        samples.map(|reading| {
            let (offset, is_ahead) = reading.difference();
            (offset.saturating_sub(reading.within), is_ahead)
        })
    }
}
