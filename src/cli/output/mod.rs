//! Standard output, diagnostics and exit codes.

pub(crate) mod capabilities;
mod escape;
pub(crate) mod exit;
pub(crate) mod passwords;
pub(crate) mod stderr;
pub(crate) mod stdout;
pub(crate) mod time;
pub(crate) mod warnings;

pub(crate) use self::escape::escaped;
