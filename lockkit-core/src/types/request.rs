//! The options of an acquire.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::{Error, Key, Mode, Result};
use crate::util::redact;

/// A caller-chosen identity that may re-enter a lock that it already holds.
///
/// All callers that use the same value are the same owner, so choose a unique one, such as a
/// request ID rather than a host name. Two clients with the same owner exclude each
/// other, unless both are Redis clients with `stored_reentrancy=true`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Owner(Arc<str>);

impl Owner {
    /// The maximum length of an owner, in bytes. An acquire with a longer one is a configuration error.
    pub const MAX_BYTES: usize = 4096;

    /// Creates an owner.
    pub fn new(value: impl AsRef<str>) -> Self {
        Self(Arc::from(value.as_ref()))
    }

    /// Returns the owner as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&redact(&self.0), f)
    }
}

impl<T: AsRef<str>> From<T> for Owner {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

/// How long an acquire may wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wait {
    /// A limit on the total duration of the acquire. Zero waits only for the store's decision, like
    /// [`try_acquire`](crate::LockExt::try_acquire).
    Within(Duration),
    /// Wait until the lock is granted or a non-retryable error occurs.
    Forever,
}

/// A key and the options for locking it. Unset options use the client's
/// [`Settings`](crate::Settings) or the defaults documented here.
///
/// ```
/// # use lockkit_core as lockkit;
/// use lockkit::Request;
/// use std::time::Duration;
///
/// let request = Request::new("order:lock:1001")
///     .ttl(Duration::from_secs(10))
///     .timeout(Duration::from_millis(500))
///     .label("checkout-7");
/// ```
#[derive(Clone)]
#[must_use]
pub struct Request {
    pub(crate) key: Arc<str>,
    pub(crate) mode: Mode,
    pub(crate) ttl: Option<Duration>,
    pub(crate) wait: Option<Wait>,
    pub(crate) op_timeout: Option<Duration>,
    pub(crate) attempts: Option<NonZeroU32>,
    pub(crate) owner: Option<Owner>,
    pub(crate) label: Option<Arc<str>>,
    pub(crate) renew: Option<bool>,
    pub(crate) min_hold: Duration,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) stop_margin: Option<Duration>,
    pub(crate) stops_early: bool,
    pub(crate) awaits_sign_of_life: bool,
    pub(crate) is_campaign: bool,
    pub(crate) is_job: bool,
    /// Whether the request belongs to a call that began before its client was closed.
    pub(crate) outlasts_close: bool,
    /// Set if the acquire is one step of a call that may go on after its failure: how long that call has
    /// taken so far.
    pub(crate) call_age: Option<Duration>,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request")
            .field("key", &redact(&self.key))
            .field("mode", &self.mode)
            .field("ttl", &self.ttl)
            .field("wait", &self.wait)
            .field("op_timeout", &self.op_timeout)
            .field("attempts", &self.attempts)
            .field("owner", &self.owner)
            .field("label", &self.label.as_deref().map(redact))
            .field("renew", &self.renew)
            .field("min_hold", &self.min_hold)
            .field("max_hold", &self.max_hold)
            .field("stop_margin", &self.stop_margin)
            .field("awaits_sign_of_life", &self.awaits_sign_of_life)
            .field("is_campaign", &self.is_campaign)
            .finish()
    }
}

impl Request {
    /// The maximum length of a [label](Self::label), in bytes.
    // A MariaDB row has the hex-encoded labels of all its holders, and is limited to 16 MiB by default.
    pub const MAX_LABEL_BYTES: usize = 4096;

    /// Creates a request for an exclusive lock on `key`.
    pub fn new(key: impl Into<String>) -> Self {
        let key: String = key.into();
        Self::from_arc(key.into())
    }

    fn from_arc(key: Arc<str>) -> Self {
        Self {
            key,
            mode: Mode::Exclusive,
            ttl: None,
            wait: None,
            op_timeout: None,
            attempts: None,
            owner: None,
            label: None,
            renew: None,
            min_hold: Duration::ZERO,
            max_hold: None,
            stop_margin: None,
            stops_early: false,
            awaits_sign_of_life: false,
            is_campaign: false,
            is_job: false,
            outlasts_close: false,
            call_age: None,
        }
    }

    /// Checks the texts that a store would receive besides the key.
    pub(crate) fn check_lengths(&self) -> Result<()> {
        for (name, text, limit) in [
            ("label", self.label.as_deref(), Self::MAX_LABEL_BYTES),
            ("owner", self.owner.as_ref().map(Owner::as_str), Owner::MAX_BYTES),
        ] {
            let length = text.map_or(0, str::len);
            if length > limit {
                return Err(Error::configuration(format!(
                    "the {name} has {length} bytes; at most {limit} are allowed"
                )));
            }
        }
        Ok(())
    }

    /// Sets the lock mode. Default: exclusive.
    pub fn mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    /// Requests a shared (read) lock.
    pub fn shared(self) -> Self {
        self.mode(Mode::Shared)
    }

    /// Requests one of `limit` semaphore permits. A request with another limit than the key's holders
    /// waits until they have left.
    pub fn permit(self, limit: NonZeroU32) -> Self {
        self.mode(Mode::Permit { limit })
    }

    /// Sets the lease duration, after which a holder that stops renewing loses the lock. Default:
    /// 30 s.
    ///
    /// The TTL does not limit the duration of the work, because the lease is renewed every third of
    /// the TTL while the guard exists.
    ///
    /// A TTL below the backend's [minimum](crate::Capabilities::smallest_ttl) is raised to it, and the
    /// client warns once. Zero is a configuration error.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Limits the total duration of the acquire. Default: 5 s.
    ///
    /// Zero does not wait for a busy key. See [`Wait::Within`].
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.wait = Some(Wait::Within(timeout));
        self
    }

    /// Removes the timeout.
    ///
    /// The acquire then returns [`Error::NotAcquired`] only if it
    /// reaches the [`attempts`](Self::attempts) limit, or if a granted lock was released again
    /// because the future was not polled for a whole TTL.
    pub fn wait_forever(mut self) -> Self {
        self.wait = Some(Wait::Forever);
        self
    }

    /// Sets how long a request may go without a response before the client also tries another
    /// connection. It also limits `try_acquire`, `release` and `extend`. Default: the smaller of TTL/6
    /// and 2 s.
    pub fn op_timeout(mut self, op_timeout: Duration) -> Self {
        self.op_timeout = Some(op_timeout);
        self
    }

    /// Limits the number of attempts sent to the store. Default: no limit.
    ///
    /// With a limit of 1, the acquire does not wait for a busy key. Unlike `try_acquire`, it waits for
    /// a slow store within its [`timeout`](Self::timeout), and does not retry a failed request. During a
    /// migration it may fail sooner, so that a slow new store does not block the old one.
    pub fn attempts(mut self, attempts: NonZeroU32) -> Self {
        self.attempts = Some(attempts);
        self
    }

    /// Makes the lock re-entrant for `owner`. By default, locks are not re-entrant, even within a
    /// task.
    ///
    /// While this client has a guard for the same owner and key, the request succeeds immediately.
    /// The lock is released with the last of those guards. Two clients with the same owner exclude
    /// each other, unless both are Redis clients with `stored_reentrancy=true`.
    ///
    /// A re-entry has its own `min_hold` and `max_hold`, which count from the re-entry. Its `max_hold`
    /// ends only its own guard, whereas that of the first request ends them all. It shares the first
    /// request's `ttl`, `op_timeout`, `label`, `renew` and `stop_margin`, and the client warns if it
    /// sets one of those to another value.
    pub fn owner(mut self, owner: impl Into<Owner>) -> Self {
        self.owner = Some(owner.into());
        self
    }

    /// Sets a description that inspection shows. Labels do not affect locking and need not be
    /// unique. Default: `process PID on HOST`. An empty label stores none. With more than
    /// [`MAX_LABEL_BYTES`](Self::MAX_LABEL_BYTES), the acquire returns [`Error::Configuration`].
    pub fn label(mut self, label: impl AsRef<str>) -> Self {
        self.label = Some(Arc::from(label.as_ref()));
        self
    }

    /// Sets whether the lease is renewed automatically. Default: `true`. Otherwise only
    /// [`Guard::extend`](crate::Guard::extend) renews it.
    pub fn renew(mut self, renew: bool) -> Self {
        self.renew = Some(renew);
        self
    }

    /// Keeps the key locked for at least this long after the grant, even if the guard is released
    /// earlier. A lock that is a session or connection still ends with its process, and the client
    /// warns about that. Default: zero. For scheduled jobs, prefer [`once_per`](crate::LockExt::once_per).
    pub fn min_hold(mut self, min_hold: Duration) -> Self {
        self.min_hold = min_hold;
        self
    }

    /// Limits how long the lock is held. This long after the grant, it is reported as lost and
    /// released, even if the guard still exists. The release waits for the
    /// [stop margin](Self::stop_margin). Default: no limit.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.max_hold = Some(max_hold);
        self
    }

    /// Sets the minimum time from the holder's [deadline](crate::Guard::deadline) until another client
    /// can acquire the lock, so that requests which cancelled work has already sent can finish.
    ///
    /// A holder that cannot renew its lease always stops at least a tenth of the TTL early, so only a
    /// longer margin moves its deadline. Any margin also delays the release after `max_hold`.
    ///
    /// The margin can be at most a third of the TTL, or a sixth on ZooKeeper. With a longer one, the
    /// acquire returns [`Error::Configuration`], also if the store grants
    /// a shorter TTL than requested.
    ///
    /// It does not help if the process is paused, the lock is released by force, or the store loses it.
    /// It does not delay a release that the caller asks for. A re-entry has the margin of the first
    /// request, and a [resumed](crate::LockExt::resume) lock that of the resuming client's settings.
    ///
    /// 1 % of the TTL is added for clock drift. A margin shortens the outage that a lock survives, and a
    /// large one makes renewals more frequent. A lock that is a session or connection ends with its
    /// process, so await [`close`](crate::LockExt::close) for longer than the margin before you exit.
    pub fn stop_margin(mut self, margin: Duration) -> Self {
        self.stop_margin = Some(margin);
        self
    }

    /// Declares that the caller stops its work ahead of the deadline by itself. The deadline then omits
    /// the default margin, which would add to the caller's own.
    pub fn stops_early(mut self) -> Self {
        self.stops_early = true;
        self
    }

    /// Makes a job count as running elsewhere only once that run has renewed its lock. The call takes
    /// over if the lock expires instead, so it can take about a TTL.
    pub fn await_sign_of_life(mut self) -> Self {
        self.awaits_sign_of_life = true;
        self
    }
}

impl From<&str> for Request {
    fn from(key: &str) -> Self {
        Self::new(key)
    }
}

impl From<String> for Request {
    fn from(key: String) -> Self {
        Self::new(key)
    }
}

impl From<&String> for Request {
    fn from(key: &String) -> Self {
        Self::new(key.as_str())
    }
}

impl From<&Key> for Request {
    fn from(key: &Key) -> Self {
        Self::from_arc(Arc::clone(key.name()))
    }
}
