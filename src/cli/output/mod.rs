//! Standard output, diagnostics and exit codes.
//!
//! Nothing here masks passwords. Format a key with `Key::redacted`, a label with `redact`, and an
//! invalid argument with `redact_input`.

pub(crate) mod capabilities;
mod escape;
pub(crate) mod exit;
pub(crate) mod stderr;
pub(crate) mod stdout;
pub(crate) mod table;
pub(crate) mod time;
pub(crate) mod warnings;

pub(crate) use self::escape::escaped;
