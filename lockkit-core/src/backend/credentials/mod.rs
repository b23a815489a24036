//! Credentials that can change while a client is running.

mod cache;
mod login;

use std::error::Error as StdError;
use std::fmt;

use async_trait::async_trait;

pub(crate) use self::cache::CredentialsCache;
pub use self::login::Login;

/// The error of a [`CredentialsProvider`]. It appears in lockkit's errors, so it must not contain
/// secrets.
pub type CredentialsError = Box<dyn StdError + Send + Sync>;

/// The user name and password for one new connection.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    username: Option<String>,
    password: Option<String>,
}

impl Credentials {
    /// Creates credentials that replace both the user name and the password of the URL.
    pub fn new(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self { username: Some(username.into()), password: Some(password.into()) }
    }

    /// Creates credentials that keep the user name of the URL.
    pub fn from_password(password: impl Into<String>) -> Self {
        Self { username: None, password: Some(password.into()) }
    }

    /// Returns the user name.
    pub fn username(&self) -> Option<&str> {
        self.username.as_deref()
    }

    /// Returns the password.
    pub fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }
}

impl fmt::Debug for Credentials {
    /// Omits the user name and password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// A source of short-lived credentials, such as IAM tokens or Vault passwords.
///
/// The trait is implemented for closures that return a future. Install a provider with
/// [`Core::set_credentials_provider`](crate::Core::set_credentials_provider).
///
/// - The client calls the provider before it opens a connection. Concurrent connections share one
///   call. Cache the result in the provider if fetching it is expensive.
/// - The provider runs on a dedicated thread with its own tokio runtime, so it cannot delay
///   renewals, and works while the application's runtime is blocked.
/// - If it fails, panics or takes more than half of `connect_timeout`, the client warns and uses
///   the previous credentials. If there are none, or the server rejects them, the request fails with
///   [`Error::Unavailable`](crate::Error::Unavailable) and is retried as usual.
///
/// A provider does not apply to Redis sentinels, which have their own accounts, or to an application's own
/// etcd or ZooKeeper client. A `password_file` that cannot be read is treated like a provider that fails.
#[async_trait]
pub trait CredentialsProvider: Send + Sync + 'static {
    /// Returns credentials that are valid now.
    ///
    /// # Errors
    /// If the credentials cannot be fetched.
    ///
    /// # Cancel safety
    /// A call is cancelled after 30 s.
    async fn credentials(&self) -> Result<Credentials, CredentialsError>;
}

#[async_trait]
impl<F, Fut> CredentialsProvider for F
where
    F: Fn() -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Credentials, CredentialsError>> + Send,
{
    async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        self().await
    }
}
