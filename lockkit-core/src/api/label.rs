//! The label of a claim whose request sets none.

use std::sync::{Arc, OnceLock};

/// The limit of DNS. Where the name comes from the environment, it can be anything.
const MAX_HOST_BYTES: usize = 255;

/// Returns `process PID on HOST`. It is cached, because a child that is forked after the first
/// acquire cannot use locks.
pub(super) fn default_label() -> Arc<str> {
    static LABEL: OnceLock<Arc<str>> = OnceLock::new();
    Arc::clone(LABEL.get_or_init(|| {
        let process = format!("process {}", std::process::id());
        match host_name().filter(|host| (1..=MAX_HOST_BYTES).contains(&host.len())) {
            Some(host) => format!("{process} on {host}").into(),
            None => process.into(),
        }
    }))
}

#[cfg(unix)]
fn host_name() -> Option<String> {
    Some(rustix::system::uname().nodename().to_string_lossy().into_owned())
}

#[cfg(not(unix))]
fn host_name() -> Option<String> {
    std::env::var("COMPUTERNAME").ok()
}
