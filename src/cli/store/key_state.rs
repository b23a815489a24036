//! A snapshot of a key's holder, as text and as JSON.

use std::time::{Duration, SystemTime};

use crate::{Error, Holder, Key, Mode};
use serde::Serialize;

use lockkit_core::support::redact;

use super::LockClient;
use crate::cli::output::escaped;
use crate::cli::output::table::{Table, Width};

/// The name and value of a line in the text form. A field without a value is omitted.
pub(crate) type Field = (&'static str, Option<String>);

/// The state of a key at one instant. `lockkit inspect --help` documents the JSON form. Fields may
/// be added, but existing ones must not change.
#[derive(Debug, Serialize)]
pub(crate) struct KeyState {
    /// Not masked, because scripts pass it back.
    key: String,
    backend: &'static str,
    at: String,
    state: &'static str,
    holder: Option<HolderJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip)]
    inspected: Option<Holder>,
}

/// The JSON form of [`Holder`].
#[derive(Debug, Serialize)]
struct HolderJson {
    mode: &'static str,
    limit: Option<u32>,
    label: Option<String>,
    fence: Option<u64>,
    token: Option<String>,
    held_for_ms: Option<u64>,
    claimed_ago_ms: Option<u64>,
    expires_in_ms: Option<u64>,
    holders: usize,
    waiting: Option<usize>,
}

impl KeyState {
    pub(crate) async fn fetch(lock: &LockClient, key: &Key) -> crate::Result<Self> {
        Ok(Self::of(lock, key, lock.inspect(key).await?))
    }

    pub(crate) fn of(lock: &LockClient, key: &Key, inspected: Option<Holder>) -> Self {
        let state = if inspected.is_some() { "held" } else { "free" };
        Self {
            holder: inspected.as_ref().map(HolderJson::from),
            inspected,
            ..Self::new(lock, key, state)
        }
    }

    /// The state of a key if the store is unavailable or cannot report holders.
    pub(crate) fn unknown(lock: &LockClient, key: &Key, error: &Error) -> Self {
        Self { error: Some(error.to_string()), ..Self::new(lock, key, "unknown") }
    }

    fn new(lock: &LockClient, key: &Key, state: &'static str) -> Self {
        Self {
            key: key.as_str().to_owned(),
            backend: lock.core().capabilities().name,
            at: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            state,
            holder: None,
            error: None,
            inspected: None,
        }
    }

    pub(crate) fn holder(&self) -> Option<&Holder> {
        self.inspected.as_ref()
    }

    /// Whether both snapshots have the same state and holders, ignoring times and waiters.
    pub(crate) fn has_same_holders(&self, other: &Self) -> bool {
        let identity = |state: &Self| {
            state.inspected.as_ref().map(|h| (h.mode, h.fence, h.token, h.label.clone(), h.holders))
        };
        self.state == other.state && identity(self) == identity(other)
    }

    /// Formats the state as one timestamped line.
    pub(crate) fn log_line(&self) -> String {
        let description = match (&self.inspected, &self.error) {
            (Some(holder), _) => holder.to_string(),
            (None, Some(error)) => format!("unknown: {}", escaped(error)),
            (None, None) => "free".to_owned(),
        };
        format!("{} {description}", self.at)
    }

    /// Formats the state as a heading and a table, which ends with the `other` fields.
    pub(crate) fn describe(&self, other: impl IntoIterator<Item = Field>, width: Width) -> String {
        let key = redact(&self.key).escape_debug().to_string();
        let heading = match (&self.error, &self.holder) {
            (Some(_), _) => format!("the holder of `{key}` is unknown"),
            (None, Some(_)) => format!("`{key}` is held"),
            (None, None) => format!("`{key}` is free"),
        };

        let fields = self.holder_fields().into_iter().flatten().chain(other);
        let rows = fields.filter_map(|(name, value)| Some([name.to_owned(), value?]));
        let table = Table::new(rows).indented().render(width);
        format!("{}\n{table}", Table::paragraph(&heading).render(width)).trim_end().to_owned()
    }

    fn holder_fields(&self) -> Option<[Field; 9]> {
        let holder = self.holder.as_ref()?;
        let claimed_ago = holder.claimed_ago_ms.map(format_ms);
        let left = holder.expires_in_ms.map(format_ms);
        Some([
            ("by", holder.label.as_ref().map(|label| label.escape_debug().to_string())),
            ("mode", self.inspected.as_ref().map(|inspected| inspected.mode.to_string())),
            ("holders", (holder.holders > 1).then(|| holder.holders.to_string())),
            ("fencing token", holder.fence.map(|fence| fence.to_string())),
            ("claim token", holder.token.clone()),
            ("for", holder.held_for_ms.map(format_ms)),
            ("claimed", claimed_ago.map(|ago| ago + " ago, including any wait")),
            ("free in", left.map(|left| left + " at the latest, unless renewed")),
            ("waiting", holder.waiting.filter(|n| *n > 0).map(|waiting| waiting.to_string())),
        ])
    }
}

impl From<&Holder> for HolderJson {
    fn from(holder: &Holder) -> Self {
        let (mode, limit) = match holder.mode {
            Mode::Shared => ("shared", None),
            Mode::Permit { limit } => ("permit", Some(limit.get())),
            _ => ("exclusive", None),
        };
        Self {
            mode,
            limit,
            label: holder.label.as_deref().map(|label| redact(label).into_owned()),
            fence: holder.fence,
            token: holder.token.map(|token| token.to_string()),
            held_for_ms: holder.held_for.map(millis),
            claimed_ago_ms: holder.claimed_ago.map(millis),
            expires_in_ms: holder.expires_in.map(millis),
            holders: holder.holders,
            waiting: holder.waiting,
        }
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn format_ms(millis: u64) -> String {
    humantime::format_duration(Duration::from_millis(millis)).to_string()
}
