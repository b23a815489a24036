//! Delivers events to the application without ever waiting for it.

mod backlog;
mod emitter;
mod limited_log;
mod log;
mod receiver;
mod subscription;

pub(crate) use self::emitter::Emitter;
pub use self::receiver::{Events, Subscriber};
