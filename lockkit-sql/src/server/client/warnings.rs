//! Detects whether PostgreSQL sent a warning during one request.
//!
//! sqlx reports the server's warnings only as `tracing` events, so the request is polled with a
//! subscriber of its own.

use std::cell::Cell;
use std::sync::LazyLock;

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

/// Whether [`listen`] works without a side effect. Setting a subscriber, even for one thread, stops
/// `tracing` from forwarding to the `log` crate in the whole process.
pub(super) fn can_listen() -> bool {
    let has_subscriber = || dispatcher::get_default(|current| !current.is::<NoSubscriber>());
    STATIC_MAX_LEVEL >= LevelFilter::WARN
        && (log::max_level() == log::LevelFilter::Off || has_subscriber())
}

/// Runs `poll`, and also returns whether it received a warning.
pub(super) fn listen<T>(poll: impl FnOnce() -> T) -> (T, bool) {
    WARNED.set(false);
    let output = dispatcher::with_default(&DISPATCHERS[0], poll);
    (output, WARNED.get())
}

struct Listener;

impl tracing::Subscriber for Listener {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.enabled(metadata) { Interest::sometimes() } else { Interest::never() }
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
