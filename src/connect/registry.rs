//! The backends of this process, by URL scheme.

use lockkit_core::support::Mutex;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{Descriptor, Error, Result};
use std::sync::LazyLock;

use super::built_in;

static BACKENDS: LazyLock<Mutex<Vec<Descriptor>>> =
    LazyLock::new(|| Mutex::new(built_in::ENABLED.to_vec()));

/// Adds a backend to this process. [`connect`](crate::connect()), named locks, migrations, the
/// blocking API and the command-line tool then accept its URLs.
///
/// ```
/// use std::sync::Arc;
/// use lockkit::backend::{Descriptor, register};
///
/// // A backend crate exports this constant.
/// const DESCRIPTOR: Descriptor =
///     Descriptor::new(&["example"], |url| Ok(Arc::new(lockkit::Memory::from_url(url)?)));
///
/// register(DESCRIPTOR)?;
/// let lock = lockkit::open("example:")?;
/// # Ok::<(), lockkit::Error>(())
/// ```
///
/// # Errors
/// [`Error::Configuration`] if the descriptor has no scheme, or one that is invalid or already in
/// use. None of its schemes is then registered.
pub fn register(descriptor: Descriptor) -> Result<()> {
    if descriptor.schemes.is_empty() {
        return Err(Error::configuration("cannot register a backend without a URL scheme"));
    }
    let mut backends = BACKENDS.lock();
    for scheme in descriptor.schemes {
        let reason = if !ConnectUrl::parse(&format!("{scheme}:"))
            .is_ok_and(|u| u.scheme() == *scheme)
        {
            "a scheme is a lower-case letter, followed by lower-case letters, digits, `+`, `-` or `.`"
        } else if *scheme == "migrate" || backends.iter().any(|b| b.schemes.contains(scheme)) {
            "it is already in use"
        } else {
            continue;
        };
        return Err(Error::configuration(format!(
            "cannot register the scheme `{scheme}`: {reason}"
        )));
    }
    backends.push(descriptor);
    Ok(())
}

/// Returns the built-in backends, followed by the registered ones.
pub(crate) fn all() -> Vec<Descriptor> {
    BACKENDS.lock().clone()
}

pub(crate) fn schemes() -> Vec<&'static str> {
    all().iter().flat_map(|backend| backend.schemes).copied().collect()
}

/// Returns the backend that the scheme of `url` selects.
pub(crate) fn find(url: &ConnectUrl) -> Result<Descriptor> {
    let scheme = url.scheme();
    let found = BACKENDS.lock().iter().find(|backend| backend.schemes.contains(&scheme)).copied();
    found.ok_or_else(|| {
        // Without `//`, the text before the colon may be a user name or part of a secret.
        let name =
            if url.rest().starts_with("//") { format!(" `{scheme}:`") } else { String::new() };
        Error::configuration(match built_in::missing_feature(scheme) {
            Some(feature) => format!(
                "the backend{name} is not compiled in; enable feature `{feature}` of the crate \
                 `lockkit`"
            ),
            None => {
                format!("unknown scheme{name}; supported schemes: `{}:`", schemes().join(":`, `"))
            }
        })
    })
}

/// Whether `scheme` belongs to a built-in backend that is not compiled in.
#[cfg(all(feature = "cli", unix))]
pub(crate) fn is_disabled(scheme: &str) -> bool {
    built_in::missing_feature(scheme).is_some()
}

/// Parses `url` and finds its backend. Returns `None` for a URL that cannot be opened anyway.
#[cfg(all(feature = "cli", unix))]
pub(crate) fn parse(url: &str) -> Option<(ConnectUrl, Descriptor)> {
    let url = ConnectUrl::parse(url).ok()?;
    find(&url).ok().map(|backend| (url, backend))
}
