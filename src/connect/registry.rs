//! The backends of this process, by URL scheme.

use lockkit_core::support::Mutex;
use lockkit_core::url::{ConnectUrl, closest};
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

fn schemes() -> Vec<&'static str> {
    all().iter().flat_map(|backend| backend.schemes).copied().collect()
}

/// Returns the backend that the scheme of `url` selects.
pub(crate) fn find(url: &ConnectUrl) -> Result<Descriptor> {
    find_scheme(url.scheme(), url.rest())
}

/// Checks that the trimmed `text` starts like the URL of a backend. The error quotes at most a
/// scheme.
pub(super) fn check_form(text: &str) -> Result<()> {
    if text.is_empty() {
        return Err(Error::configuration("the URL is empty"));
    }

    let (scheme, rest) = text.split_once(':').unwrap_or_default();
    let url = ConnectUrl::parse(&format!("{scheme}:"))
        .map_err(|_| error_with_forms("the URL has no scheme"))?;
    let backend = find_scheme(url.scheme(), rest)?;

    // A known scheme is not enough: in `redis:6379` it is a host, and in `mysql:pw@host` a user.
    let has_hosts = backend.schemes.iter().any(|scheme| (backend.default_port)(scheme).is_some());
    if has_hosts && !rest.starts_with(['/', '?']) {
        return Err(error_with_forms("the URL has no scheme, or no `//` after it"));
    }
    Ok(())
}

/// `rest` is the text after `scheme:`.
fn find_scheme(scheme: &str, rest: &str) -> Result<Descriptor> {
    if let Some(backend) = BACKENDS.lock().iter().find(|known| known.schemes.contains(&scheme)) {
        return Ok(*backend);
    }

    // Without `//`, the text before the colon may be a user name or part of a secret.
    let name = if rest.starts_with("//") { format!(" `{scheme}:`") } else { String::new() };
    if let Some(feature) = built_in::missing_feature(scheme) {
        return Err(Error::configuration(format!(
            "the backend{name} is not compiled in; enable feature `{feature}` of the crate `lockkit`"
        )));
    }

    let suggestion = similar_scheme(scheme).map(|similar| format!(" (did you mean `{similar}:`?)"));
    Err(error_with_forms(&format!("unknown scheme{name}{}", suggestion.unwrap_or_default())))
}

fn similar_scheme(typed: &str) -> Option<&'static str> {
    let known = schemes();
    // A correct start is kept, because `redis+cluster` for `rediss+cluster` would turn TLS off.
    let keeps_start = |similar: &&str| {
        known.iter().all(|start| !typed.starts_with(start) || similar.starts_with(start))
    };
    closest(typed, known.iter().copied().filter(keeps_start))
}

fn error_with_forms(problem: &str) -> Error {
    Error::configuration(format!(
        "{problem}; write `SCHEME://USER:PASSWORD@HOST:PORT/PATH?NAME=VALUE`, `sqlite:PATH` or \
         `memory:`, with nothing around it; supported schemes: `{}:`",
        schemes().join(":`, `")
    ))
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
