//! Reads `INFO`, and rejects servers that cannot store locks.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use lockkit_core::support::Mutex;
use lockkit_core::{ClockSample, Deadline, Error, Result};
use redis::Value;

use super::node::Node;
use super::request::command;
use crate::error::BackendError;
use crate::format::reply;

/// A reply to `INFO`.
#[derive(Debug, Default)]
pub(crate) struct Info {
    fields: HashMap<String, String>,
    /// The error reply, if the server rejected the command. There are no fields then.
    pub(crate) rejection: Option<String>,
}

impl Info {
    pub(crate) fn from_reply(reply: Option<&Value>) -> Self {
        match reply {
            Some(Value::ServerError(error)) => {
                let rejection = redis::RedisError::from(error.clone()).to_string();
                Self { rejection: Some(rejection), ..Self::default() }
            }
            _ => Self::parse(&reply.and_then(|text| reply::text(text).ok()).unwrap_or_default()),
        }
    }

    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.trim_end().split_once(':'));
        let fields = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { fields, rejection: None }
    }

    /// Uniquely identifies the server process.
    pub(crate) fn run_id(&self) -> &str {
        self.get("run_id")
    }

    /// The server's version. Valkey also reports the Redis version that it is compatible with.
    pub(crate) fn version(&self) -> Option<String> {
        match (self.get("valkey_version"), self.get("redis_version")) {
            ("", "") => None,
            ("", redis) => Some(redis.to_owned()),
            (valkey, "") => Some(format!("{valkey} (Valkey)")),
            (valkey, redis) => Some(format!("{valkey} (Valkey, compatible with Redis {redis})")),
        }
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.get("role") == "slave"
    }

    pub(crate) fn is_writable_replica(&self) -> bool {
        self.is_replica() && self.get("slave_read_only") == "0"
    }

    fn is_sentinel(&self) -> bool {
        // Valkey has renamed the field.
        ["redis_mode", "server_mode"].iter().any(|name| self.get(name) == "sentinel")
    }

    /// The value of a field, or an empty string if it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.fields.get(name).map_or_default(String::as_str)
    }
}

/// The last reply to `INFO` of one server, for the checks that apply only to job records.
#[derive(Debug, Default)]
pub(crate) struct LatestInfo(Mutex<Option<Arc<Info>>>);

impl LatestInfo {
    pub(crate) fn is_unknown(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Returns the reply and leaves an empty one, so that each reply is checked once.
    pub(crate) fn take(&self) -> Option<Arc<Info>> {
        self.0.lock().as_mut().map(std::mem::take)
    }
}

/// Runs `INFO`, and keeps the reply as the [`LatestInfo`] of `node`.
pub(crate) async fn fetch(node: &Node, deadline: Deadline) -> Result<Arc<Info>, BackendError> {
    let sent = SystemTime::now();
    let replies = node.query_by(vec![command(&[b"INFO"])], deadline).await?;
    let info = Arc::new(Info::from_reply(replies.first()));
    let micros = info.get("server_time_usec").parse().ok();
    node.core().record_store_clock(micros.and_then(|micros| ClockSample::of_micros(micros, sent)));
    *node.latest_info.0.lock() = Some(Arc::clone(&info));
    Ok(info)
}

/// Since Redis 5, scripts may write after calling `TIME`.
const MIN_MAJOR_VERSION: u32 = 5;

/// Rejects a server that cannot store locks.
pub(crate) fn check_supported(server: &str, info: &Info) -> Result<()> {
    let version = info.get("redis_version");
    let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    if major.is_some_and(|major| major < MIN_MAJOR_VERSION) {
        return Err(Error::configuration(format!(
            "{server} runs Redis {}, but lockkit requires {MIN_MAJOR_VERSION}.0 or later",
            version.escape_debug()
        )));
    }
    if info.is_sentinel() {
        return Err(Error::configuration(format!(
            "{server} is a sentinel and cannot store locks; use \
             `redis+sentinel://host,host,host/name` to discover the primary"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_and_sentinels_are_rejected() {
        let is_supported = |text| check_supported("s", &Info::parse(text)).is_ok();
        for text in ["redis_version:4.0.14", "redis_mode:sentinel", "server_mode:sentinel"] {
            assert!(!is_supported(text), "{text}");
        }
        for text in ["redis_version:7.0.15\r\nredis_mode:standalone", "redis_version:unstable", ""]
        {
            assert!(is_supported(text), "{text}");
        }
    }
}
