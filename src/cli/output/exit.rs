//! Exit codes and their error messages.

use std::io::ErrorKind;
use std::path::Path;

use crate::Error;
use lockkit_core::url::redact_input;
use rustix::process::Signal;

/// `inspect` and `release`: the key has no matching holder.
pub(crate) const NOT_HELD: u8 = 1;
/// `forget`: the key has no job record.
pub(crate) const NO_RECORD: u8 = 1;
/// `jobs --check`: a job is overdue or cannot be checked, or there is none.
pub(crate) const OVERDUE: u8 = 1;
/// `doctor`: locking works, but there are warnings.
pub(crate) const WARNINGS: u8 = 1;
/// `compare`: a regression against the baseline.
pub(crate) const REGRESSION: u8 = 1;
/// `compare`: two concurrent holders, or a fencing token that did not increase.
pub(crate) const SAFETY_VIOLATION: u8 = 2;
/// A usage or configuration error.
pub(crate) const USAGE: u8 = 64;
/// The store is unreachable or cannot serve requests.
pub(crate) const UNAVAILABLE: u8 = 69;
/// An internal or operating system error.
pub(crate) const INTERNAL: u8 = 70;
/// Another client holds the key.
pub(crate) const BUSY: u8 = 75;
/// The lock was lost while the command ran, or `--max-hold` was reached.
pub(crate) const LOST: u8 = 76;
/// The store or the file system denied permission.
pub(crate) const PERMISSION: u8 = 77;
/// The command exists but cannot be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command does not exist.
pub(crate) const NOT_FOUND: u8 = 127;

/// An exit code, with an optional message for stderr.
#[derive(Debug, Clone)]
pub(crate) struct Exit {
    pub(crate) code: u8,
    pub(crate) reason: Option<String>,
}

impl Exit {
    pub(crate) fn new(code: u8, reason: impl Into<String>) -> Self {
        Self { code, reason: Some(reason.into()) }
    }

    pub(crate) fn silent(code: u8) -> Self {
        Self { code, reason: None }
    }

    pub(crate) fn usage(reason: impl Into<String>) -> Self {
        Self::new(USAGE, reason)
    }

    /// Prefixes the message with `subject`.
    pub(crate) fn context(self, subject: &str) -> Self {
        Self { reason: self.reason.map(|reason| format!("{subject}: {reason}")), ..self }
    }

    /// A failed file operation. `action` is a verb, such as "read".
    pub(crate) fn file(action: &str, path: &Path, error: &std::io::Error) -> Self {
        let code = match error.kind() {
            ErrorKind::PermissionDenied => PERMISSION,
            ErrorKind::NotFound
            | ErrorKind::IsADirectory
            | ErrorKind::NotADirectory
            | ErrorKind::InvalidData => USAGE,
            _ => INTERNAL,
        };
        let path = path.to_string_lossy();
        Self::new(code, format!("cannot {action} {}: {error}", redact_input(&path)))
    }

    /// An interruption by a signal. `phase` describes the activity, such as "connecting".
    pub(crate) fn signal(signal: Signal, phase: &str) -> Self {
        let number = signal.as_raw();
        Self::new(signal_code(number), format!("interrupted by signal {number} while {phase}"))
    }

    /// A failed lock operation. `busy_code` is the exit code if another client holds the key.
    pub(crate) fn not_acquired(error: &Error, busy_code: u8) -> Self {
        Self::new(error_code(error, busy_code), error.to_string())
    }
}

impl From<Error> for Exit {
    fn from(error: Error) -> Self {
        Self::not_acquired(&error, BUSY)
    }
}

/// Returns `128 + number`, following the shell convention.
pub(crate) fn signal_code(number: i32) -> u8 {
    u8::try_from(128 + number).unwrap_or(u8::MAX)
}

fn error_code(error: &Error, busy_code: u8) -> u8 {
    match error {
        // The last acquire attempt failed, so it is unknown whether the key is held.
        Error::NotAcquired(details) if details.last_error.is_some() => UNAVAILABLE,
        Error::NotAcquired(_) => busy_code,
        Error::Unavailable(_) => UNAVAILABLE,
        Error::Permission(_) => PERMISSION,
        Error::Configuration(_) | Error::Unsupported(_) => USAGE,
        Error::Lost(_) => LOST,
        _ => INTERNAL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_error_has_its_code() {
        for (error, code) in [
            (Error::unavailable("x"), 69),
            (Error::permission("x"), 77),
            (Error::configuration("x"), 64),
            (Error::unsupported("memory", "x"), 64),
        ] {
            assert_eq!(Exit::not_acquired(&error, BUSY).code, code, "{error}");
        }
    }

    #[test]
    fn a_signal_code_is_128_plus_its_number() {
        assert_eq!(signal_code(15), 143);
        assert_eq!(signal_code(64), 192);
        assert_eq!(signal_code(1000), 255);
    }
}
