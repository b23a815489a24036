//! Describes a backend to the code that selects one by URL.

use std::sync::Arc;

use super::DistributedLock;
use crate::backend::url::{ConnectUrl, Connections, Params};
use crate::types::Result;

type Constructor = fn(&ConnectUrl) -> Result<Arc<dyn DistributedLock>>;

/// What `lockkit::connect`, named locks, migrations and the command-line tool know about a backend.
///
/// A backend crate exports one as a constant, and an application passes it to
/// `lockkit::backend::register`.
///
/// ```
/// # mod lockkit { pub use lockkit_core::{self as backend, Memory}; }
/// use std::sync::Arc;
/// use lockkit::{Memory, backend::Descriptor};
///
/// pub const DESCRIPTOR: Descriptor = {
///     let mut d = Descriptor::new(&["example"], |url| Ok(Arc::new(Memory::from_url(url)?)));
///     d.variant_parameters = &["fair"];
///     d
/// };
/// ```
///
/// Take secrets from the URL's user information, or from parameters whose names contain `pass`, `pwd`,
/// `secret`, `token`, `key`, `auth` or `options`. `lockkit migrate` hides those values, and prints the
/// values of all other parameters.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Descriptor {
    /// The URL schemes that select the backend, in lower case and without the colon.
    pub schemes: &'static [&'static str],
    /// Creates a client from a URL with one of the schemes. It must not contact the store.
    pub open: Constructor,
    /// Whether the text after the scheme is a file's path. lockkit then warns if a shared
    /// configuration has a relative one, and does not look for credentials in it.
    pub has_path: bool,
    /// The URL parameters that select a server or a set of locks, other than `prefix`, `schema`,
    /// `table` and `strategy`. A migration stores their hash, in this order, to tell stores apart.
    /// The command-line tool prints their values, so they must not be secret.
    pub location_parameters: &'static [&'static str],
    /// The URL parameters that change the algorithm. They are part of the store's name in the
    /// reports of `lockkit compare`, so they must not be secret.
    pub variant_parameters: &'static [&'static str],
    /// Returns what `lockkit schema` prints: the objects that an administrator creates in advance.
    /// It takes the parameters that it supports.
    pub schema: Option<fn(&mut Params) -> Result<String>>,
    /// Returns the port of a host without one, if URLs of this scheme list TCP servers.
    pub default_port: fn(&str) -> Option<u16>,
    /// Describes the network connections of a URL's client. It must not contact the store.
    pub connections: Option<fn(&ConnectUrl) -> Result<Connections>>,
    /// Whether `names=raw` rejects ordinary keys, such as the test keys of `lockkit doctor`.
    pub restricts_raw_names: bool,
}

impl Descriptor {
    /// Describes a backend that `open` creates for URLs with one of `schemes`. The other fields are
    /// empty.
    pub const fn new(schemes: &'static [&'static str], open: Constructor) -> Self {
        Self {
            schemes,
            open,
            has_path: false,
            location_parameters: &[],
            variant_parameters: &[],
            schema: None,
            default_port: |_| None,
            connections: None,
            restricts_raw_names: false,
        }
    }
}
