//! Connection URLs and their parameters.
//!
//! A URL has the form `scheme:rest?name=value&name=value`. The backend interprets `rest`, for
//! example as a path or a list of hosts. Error messages quote the scheme and parameter names, but
//! not unparsed text, which may contain a password.
//!
//! lockkit splits URLs itself, because the `url` crate rejects host lists such as `h1:2379,h2:2379`. It
//! also checks the names of parameters, because the drivers ignore unknown ones, including a misspelled
//! `sslmode`.

mod authority;
mod connections;
mod foreign;
mod params;
mod tls;
mod tls_cache;

use std::fmt;

use percent_encoding::percent_decode_str;

use crate::types::{Error, Result};
use crate::util::is_password;

pub use authority::{Address, Authority};
pub use connections::{Connections, Protection};
pub use foreign::{Foreign, keyword};
pub use params::{Params, closest, months_warning};
pub use tls::{TlsFiles, TlsPem};
pub use tls_cache::TlsCache;

pub use crate::backend::credentials::Login;
pub use crate::util::redact_input;

/// A parsed connection URL.
#[derive(Clone, PartialEq, Eq)]
pub struct ConnectUrl {
    scheme: String,
    rest: String,
    params: Params,
}

impl ConnectUrl {
    /// Parses `url`.
    ///
    /// A byte order mark and surrounding white space are ignored, so that a newline from a secret
    /// file does not become part of a path or prefix. Percent-encode white space to keep it (`%20`,
    /// `%0A`). The `redis` crate's fragment `#insecure` is read as `tls_insecure=true`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if:
    /// - the scheme is missing;
    /// - the URL contains an unescaped `#` (write `%23`), or its password appears to contain an
    ///   unescaped `?` (write `%3F`);
    /// - a second `?name=` stands where `&name=` belongs, except in the value of a password;
    /// - a parameter has an invalid name or invalid percent-encoding, or appears twice with
    ///   different values.
    pub fn parse(url: &str) -> Result<Self> {
        let url = url.trim_start_matches('\u{feff}').trim();
        if url.is_empty() {
            return Err(Error::configuration("the URL is empty"));
        }
        let Some((scheme, rest)) = url.split_once(':') else {
            return Err(Error::configuration(
                "the URL has no scheme; write for example `sqlite:locks.db` or `memory:`",
            ));
        };
        let valid = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        if !valid {
            return Err(Error::configuration(
                "the URL does not begin with a scheme; write for example `sqlite:locks.db`",
            ));
        }
        let scheme = scheme.to_ascii_lowercase();
        let is_redis = ["redis", "valkey", "redlock"].iter().any(|name| scheme.starts_with(name));
        let (rest, fragment) = match rest.strip_suffix("#insecure") {
            // Without TLS, the `redis` crate ignores the fragment.
            Some(rest) if matches!(scheme.as_str(), "redis" | "valkey") => (rest, ""),
            Some(rest) if is_redis => (rest, "&tls_insecure=true"),
            _ => (rest, ""),
        };
        if rest.contains('#') {
            return Err(Error::configuration(
                "the URL contains an unescaped `#`; write it as `%23`",
            ));
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if continues_password(rest, query) {
            return Err(Error::configuration(
                "the URL has an `@` after its `?`; write a `?` in a password as `%3F`, and an `@` \
                 in a parameter as `%40`",
            ));
        }
        Ok(Self {
            scheme,
            rest: rest.to_owned(),
            params: Params::parse(&format!("{query}{fragment}"))?,
        })
    }

    /// The scheme, in lower case.
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Returns the text between `scheme:` and the query string, still percent-encoded.
    pub fn rest(&self) -> &str {
        &self.rest
    }

    /// Returns the query parameters, so that some can be taken before a backend reads the URL.
    pub fn params_mut(&mut self) -> &mut Params {
        &mut self.params
    }

    /// Consumes the URL and returns its query parameters.
    pub fn into_params(self) -> Params {
        self.params
    }
}

impl fmt::Debug for ConnectUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ConnectUrl({}:…, {:?})", self.scheme, self.params)
    }
}

/// Decodes `%XX` in one part of a URL; `what` names the part in the error.
///
/// # Errors
/// [`Error::Configuration`] if a percent sign is not followed by two hexadecimal digits, or if
/// the bytes are not UTF-8.
pub fn decode(what: &str, text: &str) -> Result<String> {
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let complete =
            byte != b'%' || (0..2).all(|_| rest.next().is_some_and(|b| b.is_ascii_hexdigit()));
        if !complete {
            return Err(Error::configuration(format!(
                "{what} contains a `%` without two hexadecimal digits; write a percent sign as `%25`"
            )));
        }
    }
    percent_decode_str(text)
        .decode_utf8()
        .map(std::borrow::Cow::into_owned)
        .map_err(|_| Error::configuration(format!("{what} is not UTF-8 after decoding")))
}

/// Whether `query` looks like the end of a password with an unescaped `?`, as in
/// `redis://user:pass?word@host`. libpq and sqlx allow an `@` in a parameter's value.
fn continues_password(rest: &str, query: &str) -> bool {
    let ends_in_authority = rest.strip_prefix("//").is_some_and(|rest| !rest.contains(['@', '/']));
    let may_contain_at = |pair: &str| {
        let name = pair.split_once('=').map_or("", |(name, _)| name);
        name.ends_with("username") || name == "user" || is_password(name)
    };
    ends_in_authority && query.split('&').any(|pair| pair.contains('@') && !may_contain_at(pair))
}

#[cfg(test)]
mod tests;
