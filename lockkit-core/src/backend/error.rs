//! The error type that backends use internally.

use std::error::Error as StdError;
use std::fmt;

use crate::types::{Error, Failure};

/// A failed request to a store. Unlike [`Error`], into which it converts, it records whether the
/// request may have taken effect, and it can be cloned for callers that share one request.
///
/// `C` lists the backend-specific conditions that the backend's own code reacts to.
#[derive(Debug, Clone)]
pub struct BackendError<C> {
    /// The [`Error`] variant that the application receives.
    pub class: ErrorClass,
    /// Whether the request may have taken effect.
    pub outcome: Outcome,
    /// The backend-specific condition, if any.
    pub code: Option<C>,
    failure: Failure,
}

/// Selects the [`Error`] variant of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorClass {
    /// A retry may succeed.
    Unavailable,
    /// Authentication or authorization failed.
    Permission,
    /// The URL, the server's settings or the stored data are invalid.
    Configuration,
    /// The server lacks a required capability.
    Unsupported,
}

/// What happened to a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// No server processed it, so it can be sent on another connection.
    NotSent,
    /// The server replied with an error.
    Rejected,
    /// It may have taken effect, or may still do so.
    Unknown,
}

impl<C> BackendError<C> {
    /// Creates an error without a code or source.
    pub fn new(class: ErrorClass, outcome: Outcome, message: impl Into<String>) -> Self {
        Self { class, outcome, code: None, failure: Failure::new(message) }
    }

    /// A retryable error with [`Outcome::NotSent`].
    pub fn not_sent(message: impl Into<String>) -> Self {
        Self::new(ErrorClass::Unavailable, Outcome::NotSent, message)
    }

    /// A retryable error with [`Outcome::Rejected`].
    pub fn rejected(message: impl Into<String>) -> Self {
        Self::new(ErrorClass::Unavailable, Outcome::Rejected, message)
    }

    /// A retryable error with [`Outcome::Unknown`], such as a response timeout.
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(ErrorClass::Unavailable, Outcome::Unknown, message)
    }

    /// A configuration error with [`Outcome::Rejected`].
    pub fn configuration(message: impl Into<String>) -> Self {
        Self::new(ErrorClass::Configuration, Outcome::Rejected, message)
    }

    /// Copies the class, message and source of `error`.
    pub fn from_error(error: &Error, outcome: Outcome) -> Self {
        let (class, failure) = match error {
            Error::Unavailable(failure) => (ErrorClass::Unavailable, failure),
            Error::Permission(failure) => (ErrorClass::Permission, failure),
            Error::Configuration(failure) => (ErrorClass::Configuration, failure),
            Error::Unsupported(failure) => (ErrorClass::Unsupported, failure),
            other => return Self::new(ErrorClass::Unavailable, outcome, other.to_string()),
        };
        Self { class, outcome, code: None, failure: failure.clone() }
    }

    /// Sets the backend-specific condition.
    #[must_use]
    pub fn with_code(self, code: impl Into<Option<C>>) -> Self {
        Self { code: code.into(), ..self }
    }

    /// Replaces the outcome.
    #[must_use]
    pub fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    /// Sets the underlying error, which must not contain secrets.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.failure.set_source(source.into());
        self
    }

    /// Replaces the text of the source in the message.
    #[must_use]
    pub fn with_source_text(mut self, text: impl Into<Box<str>>) -> Self {
        self.failure.source_text = Some(text.into());
        self
    }

    /// Prefixes the message with `context`, such as the address of the server.
    #[must_use]
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        self.failure.message = format!("{context}: {}", self.failure.message);
        self
    }

    /// The message, without the source.
    pub fn message(&self) -> &str {
        self.failure.message()
    }

    /// Whether a retry may succeed without an operator's intervention.
    pub fn is_retryable(&self) -> bool {
        self.class == ErrorClass::Unavailable
    }

    /// Whether the cause is a [grace period](Error::grace_period_left).
    pub fn is_grace_period(&self) -> bool {
        self.failure.is_grace_period()
    }

    /// Whether the outcome is [`Outcome::Unknown`].
    pub fn is_in_doubt(&self) -> bool {
        self.outcome == Outcome::Unknown
    }
}

impl<C> fmt::Display for BackendError<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.failure.fmt(f)
    }
}

impl<C: fmt::Debug> StdError for BackendError<C> {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.failure.source()
    }
}

impl<C> From<BackendError<C>> for Error {
    fn from(error: BackendError<C>) -> Self {
        match error.class {
            ErrorClass::Unavailable => Self::Unavailable(error.failure),
            ErrorClass::Permission => Self::Permission(error.failure),
            ErrorClass::Configuration => Self::Configuration(error.failure),
            ErrorClass::Unsupported => Self::Unsupported(error.failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_keep_the_class_and_the_type_of_the_source() {
        let original = Error::permission("login failed").with_source(std::io::Error::other("io"));
        let error = BackendError::<()>::from_error(&original, Outcome::Rejected).context("host:1");
        let Error::Permission(failure) = error.into() else { panic!("the class changed") };
        assert_eq!(failure.to_string(), "host:1: login failed: io");
        assert!(failure.source().unwrap().is::<std::io::Error>());
    }
}
