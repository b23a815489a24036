//! Error types.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{BootInstant, Holder, Key, LossReason, Lost, Mode};
use crate::util::redact;

/// A `Result` whose error type defaults to [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

type BoxError = Box<dyn StdError + Send + Sync + 'static>;

/// The error type of all lock operations.
///
/// The message includes the cause, so print it alone. The [`source`](StdError::source) chain leads to
/// the driver's own error for downcasting, and a reporter that prints the chain repeats the cause.
///
/// `{:?}` also prints the message, so `main` can return this error. `{:#?}` adds the sources.
///
/// Messages, `Debug` output and sources never contain the store's passwords. A password in a key or label
/// appears as `***`, and a source that quotes one is left out of the chain.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The lock was not acquired within the request's timeout or attempt limit. This indicates
    /// normal contention unless [`last_error`](NotAcquired::last_error) is set.
    #[error("{0}")]
    NotAcquired(Box<NotAcquired>),
    /// A held lock was lost. See [`LossReason`].
    #[error("{0}")]
    Lost(Lost),
    /// The guard has already been released.
    #[error("`{}` is not held: this guard was released", .0.redacted())]
    NotHeld(Key),
    /// The store did not respond or is temporarily unable to serve requests. Retrying may help.
    #[error("unavailable: {0}")]
    Unavailable(#[source] Failure),
    /// Authentication or authorization failed. Retrying does not help.
    #[error("permission denied: {0}")]
    Permission(#[source] Failure),
    /// The request, the URL or the stored data is invalid, or the client
    /// [was closed](Self::is_closed). Retrying does not help.
    #[error("configuration: {0}")]
    Configuration(#[source] Failure),
    /// The backend lacks a capability, which the message names.
    #[error("unsupported: {0}")]
    Unsupported(#[source] Failure),
}

impl Error {
    /// Creates an [`Error::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::Unavailable(Failure::new(message))
    }

    /// Creates an [`Error::Permission`].
    pub fn permission(message: impl Into<String>) -> Self {
        Self::Permission(Failure::new(message))
    }

    /// Creates an [`Error::Configuration`].
    pub fn configuration(message: impl Into<String>) -> Self {
        Self::Configuration(Failure::new(message))
    }

    pub(crate) fn closed() -> Self {
        let mut failure = Failure::new("cannot acquire a lock: this client was closed");
        failure.condition = Some(Condition::Closed);
        Self::Configuration(failure)
    }

    pub(crate) fn in_grace_period(message: String, end: BootInstant) -> Self {
        let mut failure = Failure::new(message);
        failure.condition = Some(Condition::GracePeriod { end });
        Self::Unavailable(failure)
    }

    /// Creates an [`Error::Unsupported`] stating that `backend` lacks `capability`.
    pub fn unsupported(backend: &str, capability: &str) -> Self {
        Self::Unsupported(Failure::new(format!("the backend `{backend}` has no {capability}")))
    }

    /// Creates the [`Error::Configuration`] for incompatible modes: `key` is requested as `wanted`
    /// while it is held or awaited as `other`. Backends must return it instead of letting the claim
    /// wait. If only the permit limit differs, the engine retries until the caller's timeout.
    pub fn incompatible_modes(key: &Key, other: Mode, wanted: Mode) -> Self {
        let mut failure = Failure::new(format!(
            "`{}` is in use as {other}, which is incompatible with the requested mode: {wanted}",
            key.redacted()
        ));
        if other.differs_in_limit(wanted) {
            failure.condition = Some(Condition::OtherLimit);
        }
        Self::Configuration(failure)
    }

    /// Creates the [`Error::Lost`] for a write with the stale fencing token `fence` to a resource
    /// that has already seen the newer token `by`.
    pub fn overtaken(key: Key, fence: u64, by: u64) -> Self {
        Self::Lost(Lost::new(key, LossReason::Overtaken { fence, by }))
    }

    /// Sets the underlying error. Has no effect on variants without a [`Failure`].
    #[must_use]
    pub fn with_source(mut self, source: impl Into<BoxError>) -> Self {
        match &mut self {
            Self::Unavailable(f)
            | Self::Permission(f)
            | Self::Configuration(f)
            | Self::Unsupported(f) => f.set_source(source.into()),
            Self::NotAcquired(_) | Self::Lost(_) | Self::NotHeld(_) => {}
        }
        self
    }

    /// Prefixes the message with the context `what`. Has no effect on variants without a
    /// [`Failure`].
    #[must_use]
    pub fn context(mut self, what: &str) -> Self {
        match &mut self {
            Self::Unavailable(f)
            | Self::Permission(f)
            | Self::Configuration(f)
            | Self::Unsupported(f) => f.message = format!("{what}: {}", f.message),
            Self::NotAcquired(_) | Self::Lost(_) | Self::NotHeld(_) => {}
        }
        self
    }

    /// Returns whether a retry may succeed without an operator's intervention.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::NotAcquired(_) | Self::Unavailable(_))
    }

    /// Returns whether the timeout or attempt limit was reached, either because the key
    /// [was busy](Self::is_busy) or because the store failed.
    pub fn is_not_acquired(&self) -> bool {
        matches!(self, Self::NotAcquired(_))
    }

    /// Returns whether an acquire failed because other callers were using the key. It is `false` if
    /// the store failed to respond, in which case the key may be free.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// fn http_status(error: &lockkit::Error) -> u16 {
    ///     if error.is_busy() {
    ///         409
    ///     } else if error.is_retryable() || error.is_closed() {
    ///         503
    ///     } else {
    ///         500
    ///     }
    /// }
    /// # assert_eq!(http_status(&lockkit::Error::unavailable("no response")), 503);
    /// ```
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::NotAcquired(details) if details.last_error.is_none())
    }

    /// Returns whether an acquire failed because the client was [closed](crate::LockExt::close).
    /// That is expected during a shutdown, unlike any other [`Error::Configuration`].
    pub fn is_closed(&self) -> bool {
        matches!(self, Self::Configuration(failure) if failure.condition == Some(Condition::Closed))
    }

    /// Returns the time until locks are granted again, if an acquire failed because of a *grace period*.
    /// One follows each restart or failover that can have lost locks, so that their holders stop first.
    pub fn grace_period_left(&self) -> Option<Duration> {
        self.grace_period_end().map(|end| end.since(BootInstant::now()))
    }

    pub(crate) fn grace_period_end(&self) -> Option<BootInstant> {
        match self {
            Self::NotAcquired(details) => details.last_error.as_ref()?.grace_period_end(),
            Self::Unavailable(Failure {
                condition: Some(Condition::GracePeriod { end }), ..
            }) => Some(*end),
            _ => None,
        }
    }

    /// Whether the claim was lost.
    pub fn is_lost(&self) -> bool {
        matches!(self, Self::Lost(_))
    }

    /// Returns a lowercase identifier of the error kind, for metric labels. It never contains a
    /// key.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotAcquired(e) if e.last_error.is_some() => "unavailable",
            Self::NotAcquired(_) => "timeout",
            Self::Lost(_) => "lost",
            Self::NotHeld(_) => "not_held",
            Self::Unavailable(_) => "unavailable",
            Self::Permission(_) => "permission",
            Self::Configuration(_) => "configuration",
            Self::Unsupported(_) => "unsupported",
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_as_message(self, f)
    }
}

/// The `Debug` output of the errors that applications receive, which is what `main` and `unwrap` print.
pub(crate) fn debug_as_message(error: &dyn StdError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if !f.alternate() {
        return write!(f, "{error}");
    }
    f.debug_struct("Error")
        .field("message", &error.to_string())
        .field("source", &error.source())
        .finish()
}

/// A human-readable error message with an optional source.
#[derive(Clone)]
pub struct Failure {
    pub(crate) message: String,
    pub(crate) source: Option<Arc<dyn StdError + Send + Sync>>,
    /// Replaces the text of `source` in the message.
    pub(crate) source_text: Option<Box<str>>,
    condition: Option<Condition>,
}

/// An error that callers treat differently from the others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Closed,
    OtherLimit,
    GracePeriod { end: BootInstant },
}

impl Failure {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), source: None, source_text: None, condition: None }
    }

    /// Whether the key is held with another permit limit, which a rollout can change.
    pub(crate) fn is_other_limit(&self) -> bool {
        self.condition == Some(Condition::OtherLimit)
    }

    pub(crate) fn is_grace_period(&self) -> bool {
        matches!(self.condition, Some(Condition::GracePeriod { .. }))
    }

    pub(crate) fn set_source(&mut self, source: BoxError) {
        self.source = Some(source.into());
        self.source_text = None;
    }

    /// Returns the message without the source.
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match (&self.source_text, &self.source) {
            (Some(text), _) => write!(f, ": {}", redact(text)),
            (None, Some(source)) if is_own(&**source) => write!(f, ": {source}"),
            (None, Some(source)) => write!(f, ": {}", redact(&source.to_string())),
            (None, None) => Ok(()),
        }
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_as_message(self, f)
    }
}

impl StdError for Failure {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        let source = self.source.as_deref()?;
        if quotes_password(source) { None } else { Some(source) }
    }
}

/// Whether lockkit has written the message of `error`, and so has masked it already.
fn is_own(error: &(dyn StdError + 'static)) -> bool {
    error.is::<Error>() || error.is::<Arc<Error>>() || error.is::<Failure>()
}

/// A server can quote a key in its reply, which the driver's error then prints as it is.
fn quotes_password(error: &(dyn StdError + 'static)) -> bool {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    let mut texts = chain.take_while(|error| !is_own(*error)).map(ToString::to_string);
    texts.any(|text| redact(&text) != text)
}

/// The details of [`Error::NotAcquired`].
#[non_exhaustive]
pub struct NotAcquired {
    /// The key. For [`any`](crate::LockExt::any), the first of the pool.
    pub key: Key,
    /// How many further keys the pool has.
    pub(crate) other_keys: usize,
    pub(crate) progress: Option<Progress>,
    /// How long the call waited.
    pub waited: Duration,
    /// The number of attempts sent to the store.
    pub attempts: u32,
    /// The error of the last attempt, or `None` if the key was busy.
    pub last_error: Option<Arc<Error>>,
    /// The most recently observed holder, if the backend reports one.
    pub holder: Option<Holder>,
    /// Whether the request had a zero timeout, as in `try_acquire`.
    pub at_once: bool,
    /// Whether another claim of the same client held the key. If that claim belongs to the caller,
    /// the acquire was waiting for itself.
    pub held_by_this_client: bool,
}

/// How far a call of [`all`](crate::all()) had got.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) acquired: usize,
    pub(crate) keys: usize,
    pub(crate) timeout: Duration,
}

impl NotAcquired {
    /// A busy key, about which nothing else is known.
    pub(crate) fn new(key: Key) -> Self {
        Self {
            key,
            other_keys: 0,
            progress: None,
            waited: Duration::ZERO,
            attempts: 0,
            last_error: None,
            holder: None,
            at_once: false,
            held_by_this_client: false,
        }
    }
}

impl fmt::Display for NotAcquired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waited = humantime::format_duration(Duration::from_millis(
            u64::try_from(self.waited.as_millis()).unwrap_or(u64::MAX),
        ));
        write!(f, "`{}`", self.key.redacted())?;
        if self.other_keys > 0 {
            write!(f, ", like the rest of its pool of {},", self.other_keys + 1)?;
        }
        match (self.at_once, &self.last_error) {
            (true, None) => write!(f, " is busy")?,
            (true, Some(_)) => write!(f, " was not acquired")?,
            (false, _) => write!(f, " was not acquired within {waited}")?,
        }
        if let Some(holder) = &self.holder {
            write!(f, ", {holder}")?;
        }
        if self.held_by_this_client {
            write!(f, "; this client itself holds it")?;
        }
        if let Some(Progress { acquired, keys, timeout }) = self.progress {
            let timeout = humantime::format_duration(timeout);
            write!(f, "; `all` had acquired {acquired} of {keys} keys")?;
            write!(f, ", which share its timeout of {timeout}")?;
        }
        if let Some(error) = &self.last_error {
            write!(f, "; the last error was: {error}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for NotAcquired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_as_message(self, f)
    }
}

impl StdError for NotAcquired {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.last_error.as_deref().map(|e| e as &(dyn StdError + 'static))
    }
}
