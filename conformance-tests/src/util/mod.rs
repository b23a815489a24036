//! Helpers that depend on nothing else in this crate.

pub(crate) mod isolation;
pub(crate) mod latency;
pub(crate) mod polling;
pub(crate) mod scratch;
pub(crate) mod stall;

use lockkit_core::url::ConnectUrl;
use tokio::runtime::{Builder, Runtime};

/// Builds the runtime on which a test process runs its clients.
pub(crate) fn runtime() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().expect("failed to build a runtime")
}

/// Builds a runtime whose time advances only when all of its tasks are idle.
pub(crate) fn paused_runtime() -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.enable_all().start_paused(true).build().expect("failed to build a runtime")
}

pub(crate) fn parse_url(url: &str) -> ConnectUrl {
    ConnectUrl::parse(url).expect("the backend's URL is invalid")
}
