//! The interface that backends implement, and the parts that they share.

mod batch;
mod contender;
mod credentials;
mod error;
mod reconnect;
mod settings;
mod shared_lease;
pub mod url;
mod wake;

pub use self::batch::{RenewBatch, RenewalBatcher};
pub use self::contender::{Attempt, Claim, Contender, Lease, Renewal};
pub(crate) use self::credentials::CredentialsCache;
pub use self::credentials::{Credentials, CredentialsError, CredentialsProvider};
pub use self::error::{BackendError, ErrorClass, Outcome};
pub use self::reconnect::{Disconnect, Reconnect, keep_connected};
pub use self::settings::Settings;
pub use self::shared_lease::SharedLease;
pub(crate) use self::shared_lease::{LossListener, Membership};
pub use self::wake::{Bell, Wake};
