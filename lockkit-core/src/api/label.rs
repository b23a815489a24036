//! The label of a claim whose request sets none.

use std::sync::{Arc, OnceLock};

/// Returns `process PID on HOST`. It is cached, because a child that is forked after the first
/// acquire cannot use locks.
pub(super) fn default_label() -> Arc<str> {
    static LABEL: OnceLock<Arc<str>> = OnceLock::new();
    Arc::clone(LABEL.get_or_init(|| {
        let process = format!("process {}", std::process::id());
        match host_name().filter(|host| !host.is_empty()) {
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
