//! The names of a job's watermarks.
//!
//! **Frozen**; see `docs/reference/stored-formats.md`. The last character of a name that starts with
//! `job+` determines its form: `@`, a hexadecimal digit or `)`. The last form starts with a hash of
//! the key, which leaves room for a schedule whatever the key's length.
//!
//! The watermarks of that last form describe a job without deciding whether it is due. `HASH` is
//! the 64-bit FNV-1a hash of the key, in 16 lower-case hexadecimal digits.
//!
//! | Name | Since | Value |
//! | --- | --- | --- |
//! | `job+HASH(attempt)` | 0.1.3 | The last attempt; see `attempt.rs` |
//! | `job+HASH(current)` | 0.1.3 | The period or schedule of the latest call; see `selection.rs` |
//! | `job+HASH(occurrence)` | 0.1.3 | The latest occurrence that a call has started or skipped; see `selection.rs` |
//! | `job+HASH(TEXT)` | 0.1.3 | Always 1. The name stores the text of a schedule, unless that exceeds 490 bytes |
//! | `job+HASH(retry)` | 0.1.4 | The start of the latest attempt that repeated a failed one, as in `attempt`. Only listings read it, and a run starts even if it cannot be written |

use crate::types::{Error, Key, Result};
use crate::util::fnv1a;

const ORIGIN_PREFIX: &str = "job@";
const SUCCESS_PREFIX: &str = "job:";
const EXTENDED_PREFIX: &str = "job+";

pub(super) const PREFIXES: [&str; 3] = [ORIGIN_PREFIX, SUCCESS_PREFIX, EXTENDED_PREFIX];

/// The number of hexadecimal digits in a hash.
const HASH_DIGITS: usize = 16;

/// The names of the watermarks that make up a [`Record`](super::record::Record).
#[derive(Debug, Clone)]
pub(super) struct RecordNames {
    pub(super) key: Key,
    pub(super) origin: Key,
    pub(super) success: Key,
    pub(super) attempt: Key,
    pub(super) selection: Key,
    /// The start of the latest attempt that repeated a failed one. Only a listing reads it.
    pub(super) retry: Key,
    /// Set only where it is needed, because each watermark costs some backends a request.
    pub(super) started: Option<Key>,
    /// As `started`.
    pub(super) handled: Option<Key>,
}

impl RecordNames {
    /// The names that a job with a period uses.
    pub(super) fn new(key: &Key) -> Result<Self> {
        Self::with_origin(key, &[ORIGIN_PREFIX, key.as_str()].concat())
    }

    /// The names that the schedule `id` uses.
    pub(super) fn for_schedule(key: &Key, id: u64) -> Result<Self> {
        let origin = format!("{}{id:0HASH_DIGITS$x}", schedules_prefix(key));
        let names = Self::with_origin(key, &origin)?.with_started();
        Ok(Self { handled: Some(detail(key, "occurrence")?), ..names })
    }

    fn with_origin(key: &Key, origin: &str) -> Result<Self> {
        let origin = Key::new(origin).map_err(|_| {
            let length = key.as_str().len();
            let max = Key::MAX_BYTES - (origin.len() - length);
            Error::configuration(format!(
                "the job's key has {length} bytes; at most {max} are allowed"
            ))
        })?;
        Ok(Self {
            key: key.clone(),
            origin,
            success: Key::new([SUCCESS_PREFIX, key.as_str()].concat())?,
            attempt: detail(key, "attempt")?,
            selection: detail(key, "current")?,
            retry: detail(key, "retry")?,
            started: None,
            handled: None,
        })
    }

    /// Includes `started`, unless the key is too long to have a schedule.
    pub(super) fn with_started(mut self) -> Self {
        self.started = Key::new(schedules_prefix(&self.key)).ok();
        self
    }
}

/// The name that stores `text` for the job `key`. Fails if the text is too long.
pub(super) fn detail(key: &Key, text: &str) -> Result<Key> {
    Key::new(format!("{}{text})", details_prefix(key)))
}

pub(super) fn details_prefix(key: &Key) -> String {
    format!("{EXTENDED_PREFIX}{:0HASH_DIGITS$x}(", fnv1a(key.as_str()))
}

pub(super) fn schedules_prefix(key: &Key) -> String {
    [EXTENDED_PREFIX, key.as_str(), "@"].concat()
}

/// What a watermark's name reveals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Name<'a> {
    /// The job with this key exists.
    Job(&'a str),
    /// This is the origin of a schedule of the job with this key.
    Schedule(&'a str),
    /// The text of a [`detail`], and the [`details_prefix`] of its job.
    Detail { prefix: &'a str, text: &'a str },
}

impl<'a> Name<'a> {
    pub(super) fn parse(name: &'a Key) -> Option<Self> {
        let name = name.as_str();
        let Some(rest) = name.strip_prefix(EXTENDED_PREFIX) else {
            let key = name.strip_prefix(ORIGIN_PREFIX).or(name.strip_prefix(SUCCESS_PREFIX));
            return key.map(Self::Job);
        };
        if let Some(key) = rest.strip_suffix('@') {
            return Some(Self::Job(key));
        }
        if let Some(name) = name.strip_suffix(')') {
            let (prefix, text) = name.split_at_checked(EXTENDED_PREFIX.len() + HASH_DIGITS + 1)?;
            return Some(Self::Detail { prefix, text });
        }
        let (key, id) = rest.rsplit_once('@')?;
        (id.len() == HASH_DIGITS).then_some(Self::Schedule(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_frozen() {
        let names = RecordNames::for_schedule(&Key::new("a").unwrap(), 0xbeef).unwrap();
        assert_eq!(names.success.as_str(), "job:a");
        assert_eq!(names.origin.as_str(), "job+a@000000000000beef");
        assert_eq!(names.started.unwrap().as_str(), "job+a@");
        assert_eq!(names.attempt.as_str(), "job+af63dc4c8601ec8c(attempt)");
        assert_eq!(names.selection.as_str(), "job+af63dc4c8601ec8c(current)");
        assert_eq!(names.retry.as_str(), "job+af63dc4c8601ec8c(retry)");
        assert_eq!(names.handled.unwrap().as_str(), "job+af63dc4c8601ec8c(occurrence)");
    }

    #[test]
    fn no_key_makes_a_name_ambiguous() {
        for text in ["a", "a@", "@", "a)", "a@000000000000beef", "af63dc4c8601ec8c(attempt)", "é"]
        {
            let key = Key::new(text).unwrap();
            let names = RecordNames::for_schedule(&key, 7).unwrap();
            assert_eq!(Name::parse(&names.success), Some(Name::Job(text)));
            assert_eq!(Name::parse(&names.started.unwrap()), Some(Name::Job(text)));
            assert_eq!(Name::parse(&names.origin), Some(Name::Schedule(text)));
            let prefix = &details_prefix(&key);
            let text = "@DAILY ASIA/TOKYO";
            assert_eq!(
                Name::parse(&detail(&key, text).unwrap()),
                Some(Name::Detail { prefix, text })
            );
        }
    }
}
