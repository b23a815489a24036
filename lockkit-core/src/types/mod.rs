//! Plain data: keys, requests, errors, events and capabilities.

mod capability;
mod clock;
pub mod encoding;
mod error;
mod event;
mod finding;
mod holder;
mod key;
pub mod listing;
mod loss;
mod mode;
mod operation;
mod prefix;
mod request;
mod server;
mod ticket;
mod token;

pub(crate) use self::capability::NO_DETACH;
pub use self::capability::{Capabilities, Capability, Consistency, Failover, Fencing, LeaseKind};
pub use self::clock::{BootInstant, Clock};
pub(crate) use self::error::Progress;
pub(crate) use self::error::debug_as_message;
pub use self::error::{Error, Failure, NotAcquired, Result};
pub use self::event::{Event, EventKind, Subject};
pub use self::finding::{Check, Consequence, Finding, Level, Status};
pub use self::holder::{Holder, Which};
pub use self::key::Key;
pub use self::listing::{Cursor, Page};
pub use self::loss::{LossReason, Lost};
pub use self::mode::Mode;
pub use self::operation::{Released, Stage};
pub use self::prefix::Prefix;
pub use self::request::{Owner, Request, Wait};
pub use self::server::{Member, Reading, Server, Work};
pub(crate) use self::ticket::Ticket;
pub use self::token::Token;
