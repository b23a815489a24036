//! The driver logs each reply. A blocked logger must not stall the session.

use std::sync::atomic::{AtomicBool, Ordering};

use lockkit_core::{Deadline, Renewal};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::fixture::*;

static BLOCKED: AtomicBool = AtomicBool::new(false);

struct BlockingLogger;

impl<S: Subscriber> Layer<S> for BlockingLogger {
    fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
        while BLOCKED.load(Ordering::Relaxed) {
            std::thread::park();
        }
    }
}

#[tokio::test]
async fn a_blocked_logger_does_not_stall_renewals() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let logger = tracing_subscriber::registry().with(BlockingLogger);
    tracing::subscriber::set_global_default(logger).unwrap();
    let lock = client(&[server().address()], "connect_timeout=5s");
    // Opens the session on the background runtime.
    let _guard = must_acquire(&lock, "first").await;
    let mut holder = holding(&lock, "logged").await;
    BLOCKED.store(true, Ordering::Relaxed);
    assert!(matches!(holder.renew(Deadline::after(TIMEOUT)).await.unwrap(), Renewal::Extended(_)));
}
