//! Detects whether PostgreSQL sent a warning during one request.
//!
//! sqlx reports the server's warnings only as `tracing` events, so the request is polled with a
//! subscriber of its own. But setting a subscriber, even for one thread, permanently stops `tracing` from
//! forwarding to the `log` crate. Until the process receives its first warning, none needs to be set:
//! `tracing` shows a call site to every subscriber that exists, when the call site is first reached.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, Mutex};

use tracing::dispatcher::{self, Dispatch};
use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Event, Level, Metadata, span};

const TARGET: &str = "sqlx::postgres::notice";

thread_local! {
    static WARNED: Cell<bool> = const { Cell::new(false) };
}

/// With only one dispatcher in the process, `tracing` would permanently disable a call site that a
/// thread without it reaches first. The second one prevents that.
static DISPATCHERS: LazyLock<[Dispatch; 2]> =
    LazyLock::new(|| [Dispatch::new(Listener), Dispatch::new(Listener)]);

/// Whether the call site of a warning has been reached.
static HAS_RECEIVED_WARNING: AtomicBool = AtomicBool::new(false);

/// While one thread registers the call site, others pass it unseen. A query killer causes several warnings
/// at once, so slow requests take turns.
static TURN: Mutex<()> = Mutex::new(());

/// Runs `poll`, and also returns whether it received a warning. That is `None` if the client cannot
/// find out without silencing the application's `log` logger.
pub(super) fn listen<T>(is_slow: bool, poll: impl FnOnce() -> T) -> (T, Option<bool>) {
    if STATIC_MAX_LEVEL < LevelFilter::WARN {
        return (poll(), None);
    }
    let dispatchers = LazyLock::force(&DISPATCHERS);
    let has_subscriber = dispatcher::get_default(|current| !current.is::<NoSubscriber>());
    WARNED.set(false);
    let _turn = is_slow.then(|| TURN.lock());
    if !has_subscriber && !HAS_RECEIVED_WARNING.load(Ordering::SeqCst) {
        let output = poll();
        // If another thread has reached the call site meanwhile, this one may have passed it unseen.
        let is_certain = WARNED.get() || !HAS_RECEIVED_WARNING.load(Ordering::SeqCst);
        return (output, is_certain.then(|| WARNED.get()));
    }
    if !has_subscriber && log::max_level() != log::LevelFilter::Off {
        return (poll(), None);
    }
    let output = dispatcher::with_default(&dispatchers[0], poll);
    (output, Some(WARNED.get()))
}

struct Listener;

impl tracing::Subscriber for Listener {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if !self.enabled(metadata) {
            return Interest::never();
        }
        if !HAS_RECEIVED_WARNING.swap(true, Ordering::SeqCst) {
            WARNED.set(true);
        }
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN && metadata.target() == TARGET
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        if self.enabled(event.metadata()) {
            WARNED.set(true);
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports a warning as sqlx does.
    fn warn() {
        if tracing::enabled!(target: TARGET, Level::WARN) {
            tracing::warn!(target: TARGET, "canceling wait for synchronous replication");
        }
    }

    /// No other test of this executable may use `tracing`, whose state belongs to the process.
    #[test]
    fn no_subscriber_is_set_before_the_first_warning_and_none_is_missed() {
        assert_eq!(listen(false, || ()).1, Some(false));
        assert_eq!(listen(true, warn).1, Some(true));
        assert!(!dispatcher::has_been_set(), "`tracing` no longer forwards to `log`");
        assert_eq!(listen(true, warn).1, Some(true));
        assert_eq!(listen(false, || ()).1, Some(false));
    }
}
