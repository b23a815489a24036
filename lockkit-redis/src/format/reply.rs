//! Parses the replies of the scripts. A malformed reply causes an error, never a panic.

use std::num::NonZeroU32;
use std::time::Duration;

use lockkit_core::{Error, Holder, Key, Mode, Result};
use redis::Value;

#[derive(Debug)]
pub(crate) enum AcquireReply {
    Granted { fence: u64 },
    Busy { holder: Option<Holder>, free_in: Option<Duration> },
}

/// Parses the reply of `acquire.lua` or `resume.lua`, which starts with a status: 1 (granted), 0
/// (busy, or nothing to resume), -1 (held in an incompatible mode) or -2 (the key is not a lock).
/// `free_in` is the time until a busy key is expected to be free.
pub(crate) fn acquire(key: &Key, requested: Mode, reply: &Value) -> Result<AcquireReply> {
    let parts = array(reply)?;
    match (number(parts.first())?, &parts[1..]) {
        (1, [fence, ..]) => Ok(AcquireReply::Granted { fence: unsigned(fence)? }),
        (0, [free_in, fields @ ..]) => {
            Ok(AcquireReply::Busy { free_in: millis(free_in)?, holder: holder(fields)? })
        }
        (-1, [other, ..]) => Err(Error::incompatible_modes(key, mode(other)?, requested)),
        (-2, [kind, ..]) => Err(Error::configuration(format!(
            "`{key}` is not a lock: its Redis key contains an unrelated {}; use a separate \
             `prefix` for locks",
            text(kind)?.escape_debug(),
            key = key.redacted()
        ))),
        _ => Err(malformed()),
    }
}

/// A claim that is stored behind another one of its client.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) fence: u64,
    /// The fencing token of that other claim.
    pub(crate) predecessor: u64,
    pub(crate) holder: Option<Holder>,
}

/// Parses the reply of `join_chain.lua`. Returns `None` if it is one for [`acquire`].
pub(crate) fn follower(reply: &Value) -> Result<Option<Follower>> {
    let [Value::Int(2), fence, predecessor, fields @ ..] = array(reply)? else { return Ok(None) };
    let fence = unsigned(fence)?;
    Ok(Some(Follower { fence, predecessor: unsigned(predecessor)?, holder: holder(fields)? }))
}

/// Whether `linger.lua` has refused a claim because its chain still has others.
pub(crate) fn is_chain_in_use(reply: &Value) -> bool {
    matches!(reply, Value::Int(-1))
}

/// Parses the reply of `inspect.lua`.
pub(crate) fn inspect(reply: &Value) -> Result<Option<Holder>> {
    match reply {
        Value::Nil => Ok(None),
        reply => holder(array(reply)?),
    }
}

/// Parses the output of `describe` in `common.lua`. No fields means no holder. The kind `foreign`
/// marks a value that lockkit did not write.
fn holder(fields: &[Value]) -> Result<Option<Holder>> {
    let [kind, held_mode, holders, token, fence, label, held_for, expires_in, waiting] = fields
    else {
        return if fields.is_empty() { Ok(None) } else { Err(malformed()) };
    };
    let mut holder = Holder::new(mode(held_mode)?);
    holder.holders = usize::try_from(number(Some(holders))?).unwrap_or(1).max(1);
    holder.expires_in = millis(expires_in)?;
    holder.waiting = usize::try_from(number(Some(waiting))?).ok().filter(|n| *n > 0);
    if text(kind)? == "foreign" {
        return Ok(Some(holder));
    }
    holder.token = text(token)?.parse().ok();
    holder.fence = Some(unsigned(fence)?).filter(|fence| *fence > 0);
    holder.label = Some(text(label)?).filter(|label| !label.is_empty());
    holder.held_for = millis(held_for)?;
    Ok(Some(holder))
}

fn mode(value: &Value) -> Result<Mode> {
    let text = text(value)?;
    match text.as_str() {
        "x" => Ok(Mode::Exclusive),
        "s" => Ok(Mode::Shared),
        text => text
            .strip_prefix('p')
            .and_then(|limit| limit.parse().ok())
            .and_then(NonZeroU32::new)
            .map(|limit| Mode::Permit { limit })
            .ok_or_else(malformed),
    }
}

/// Parses the reply to `TIME` into microseconds.
pub(crate) fn time(value: &Value) -> Result<u64> {
    let part = |value: &Value| match value {
        Value::BulkString(digits) => {
            str::from_utf8(digits).ok().and_then(|s| s.parse::<u64>().ok()).ok_or_else(malformed)
        }
        _ => Err(malformed()),
    };
    match array(value)? {
        [seconds, micros] => part(seconds)?
            .checked_mul(1_000_000)
            .and_then(|s| s.checked_add(part(micros).ok()?))
            .ok_or_else(malformed),
        _ => Err(malformed()),
    }
}

/// Whether a script found at least one claim to renew or release.
pub(crate) fn applied(value: &Value) -> Result<bool> {
    Ok(number(Some(value))? > 0)
}

/// Like [`applied`], for each of the `count` claims of a batch.
pub(crate) fn each_applied(value: &Value, count: usize) -> Result<Vec<bool>> {
    let replies = value.as_sequence().filter(|replies| replies.len() == count);
    replies.ok_or_else(malformed)?.iter().map(applied).collect()
}

/// Parses the reply of `release_batch.lua`: whether each of the `count` claims was released.
pub(crate) fn each_released(value: &Value, count: usize) -> Result<impl Iterator<Item = bool>> {
    match value {
        Value::BulkString(flags) if flags.len() == count => {
            Ok(flags.iter().map(|flag| *flag == b'1'))
        }
        _ => Err(malformed()),
    }
}

pub(crate) fn number(value: Option<&Value>) -> Result<i64> {
    match value {
        Some(Value::Int(number)) => Ok(*number),
        _ => Err(malformed()),
    }
}

fn unsigned(value: &Value) -> Result<u64> {
    u64::try_from(number(Some(value))?).map_err(|_| malformed())
}

/// The scripts return -1 for an unknown duration.
fn millis(value: &Value) -> Result<Option<Duration>> {
    Ok(u64::try_from(number(Some(value))?).ok().map(Duration::from_millis))
}

fn array(value: &Value) -> Result<&[Value]> {
    match value {
        Value::Array(parts) => Ok(parts),
        _ => Err(malformed()),
    }
}

/// Parses a string, replacing invalid UTF-8.
pub(crate) fn text(value: &Value) -> Result<String> {
    match value {
        Value::BulkString(bytes) => Ok(String::from_utf8_lossy(bytes).into_owned()),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => Ok(text.clone()),
        Value::Okay => Ok("OK".to_owned()),
        _ => Err(malformed()),
    }
}

fn malformed() -> Error {
    Error::unavailable(
        "the server sent an unexpected reply; check that it is Redis and that no other program \
         modifies the lock's keys",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_replies_are_errors() {
        let key = Key::new("a").unwrap();
        for reply in [
            Value::Nil,
            Value::Okay,
            Value::Array(vec![]),
            Value::Array(vec![Value::Int(1)]),
            Value::Array(vec![Value::Int(1), Value::Int(-5)]),
            Value::Array(vec![Value::Int(7), Value::Int(1)]),
            Value::Array(vec![Value::Int(0), Value::Int(1), Value::Nil]),
            Value::Array(vec![Value::Int(-1), Value::SimpleString("p0".to_owned())]),
        ] {
            let result = acquire(&key, Mode::Exclusive, &reply);
            assert!(result.is_err(), "{reply:?}: {result:?}");
        }
    }

    #[test]
    fn time_is_in_microseconds() {
        let part = |text: &str| Value::BulkString(text.as_bytes().to_vec());
        let value = Value::Array(vec![part("1700000000"), part("42")]);
        assert_eq!(time(&value).unwrap(), 1_700_000_000_000_042);
        assert!(time(&Value::Array(vec![part("1"), part("x")])).is_err());
    }
}
