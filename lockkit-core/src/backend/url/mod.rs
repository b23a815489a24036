//! Connection URLs and their parameters.
//!
//! A URL has the form `scheme:rest?name=value&name=value`. The backend interprets `rest`, for
//! example as a path or a list of hosts. Error messages quote the scheme and parameter names, but
//! not unparsed text, which may contain a password.

mod authority;
mod tls;
mod tls_cache;

use std::fmt;
use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::types::{Error, Result};

pub use authority::{Address, Authority};
pub use tls::{TlsFiles, TlsPem};
pub use tls_cache::TlsCache;

pub use crate::util::shown;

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
    /// Leading and trailing white space is ignored, so that a newline from a secret file does not
    /// become part of a path or prefix. Percent-encode white space to keep it (`%20`, `%0A`).
    ///
    /// # Errors
    /// [`Error::Configuration`] if:
    /// - the scheme is missing;
    /// - the URL contains an unescaped `#` (write `%23`), or its password appears to contain an
    ///   unescaped `?` (write `%3F`);
    /// - a parameter has an invalid name or invalid percent-encoding, or appears twice.
    pub fn parse(url: &str) -> Result<Self> {
        let url = url.trim();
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
        if rest.contains('#') {
            return Err(Error::configuration(
                "the URL contains an unescaped `#`; write it as `%23`",
            ));
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if rest.starts_with("//") && !rest.contains('@') && query.contains('@') {
            return Err(Error::configuration(
                "the URL has an `@` after its `?`; write a `?` in a password as `%3F`, and an `@` \
                 in a parameter as `%40`",
            ));
        }
        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            rest: rest.to_owned(),
            params: Params::parse(query)?,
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

/// The query parameters of a URL.
///
/// Each accessor removes the parameter that it reads. Afterwards, call [`Params::finish`] to reject
/// unknown parameters.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Params {
    pairs: Vec<(String, String)>,
    known: Vec<&'static str>,
    /// If set, unknown names are not printed: they may be part of a password with an unescaped `&`.
    has_password: bool,
}

impl Params {
    fn parse(query: &str) -> Result<Self> {
        let mut pairs: Vec<(String, String)> = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            // Do not quote the pair: it may be part of a password with an unescaped `?` or `&`.
            let malformed = || {
                Error::configuration(
                    "the URL's query must consist of `name=value` pairs; in a password or a \
                     value, write a `?` as `%3F` and an `&` as `%26`",
                )
            };
            let (name, value) = pair.split_once('=').ok_or_else(malformed)?;
            let name = decode("a URL parameter's name", name)?;
            let value = decode("a URL parameter's value", value)?;
            if !name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c)) {
                return Err(malformed());
            }
            if pairs.iter().any(|(n, _)| *n == name) {
                return Err(Error::configuration(format!("URL parameter `{name}` is given twice")));
            }
            pairs.push((name, value));
        }
        let has_password = pairs.iter().any(|(name, _)| name.ends_with("password"));
        Ok(Self { pairs, known: Vec::new(), has_password })
    }

    /// Takes a parameter's value.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the value is empty.
    pub fn text(&mut self, name: &'static str) -> Result<Option<String>> {
        let value = self.text_or_empty(name);
        if value.as_deref() == Some("") {
            return Err(Error::configuration(format!("URL parameter `{name}` is empty")));
        }
        Ok(value)
    }

    /// Takes a value that may be empty, for parameters where `name=` differs from omitting `name`.
    pub fn text_or_empty(&mut self, name: &'static str) -> Option<String> {
        self.known.push(name);
        let at = self.pairs.iter().position(|(n, _)| n == name)?;
        Some(self.pairs.remove(at).1)
    }

    /// Takes a duration: a number with a unit, as in `30s`, `500ms` or `1m 30s`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the value is not a duration.
    pub fn duration(&mut self, name: &'static str) -> Result<Option<Duration>> {
        self.text(name)?.map(|text| Self::parse_duration(name, &text)).transpose()
    }

    /// Parses `text` in the format of [`Params::duration`]. `name` is used in the error message.
    ///
    /// # Errors
    /// [`Error::Configuration`] if `text` is not a duration.
    pub fn parse_duration(name: &str, text: &str) -> Result<Duration> {
        humantime::parse_duration(text).map_err(|e| {
            Error::configuration(format!(
                "URL parameter `{name}` is not a duration such as `30s`, `500ms` or `1m 30s`"
            ))
            .with_source(e)
        })
    }

    /// Takes an integer within `range`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the value is not an integer or is out of range.
    pub fn number(
        &mut self,
        name: &'static str,
        range: std::ops::RangeInclusive<u64>,
    ) -> Result<Option<u64>> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        text.parse().ok().filter(|n| range.contains(n)).map(Some).ok_or_else(|| {
            Error::configuration(format!(
                "URL parameter `{name}` must be a whole number from {} to {}",
                range.start(),
                range.end()
            ))
        })
    }

    /// Takes `true` or `false`.
    ///
    /// # Errors
    /// [`Error::Configuration`] for any other value.
    pub fn flag(&mut self, name: &'static str) -> Result<Option<bool>> {
        self.choice(name, &[("true", true), ("false", false)])
    }

    /// Takes a keyword and returns the value that `choices` maps it to.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the keyword is not in `choices`.
    pub fn choice<T: Copy>(
        &mut self,
        name: &'static str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let found = choices.iter().find(|(keyword, _)| *keyword == text);
        found.map(|(_, value)| Some(*value)).ok_or_else(|| {
            let keywords: Vec<_> =
                choices.iter().map(|(keyword, _)| format!("`{keyword}`")).collect();
            let keywords = keywords.join(", ");
            Error::configuration(format!("URL parameter `{name}` must be one of {keywords}"))
        })
    }

    /// Checks that all parameters have been taken.
    ///
    /// # Errors
    /// [`Error::Configuration`] that names the first unknown parameter and lists the known ones.
    pub fn finish(mut self, backend: &str) -> Result<()> {
        let Some((name, _)) = self.pairs.first() else { return Ok(()) };
        self.known.sort_unstable();
        let known: Vec<_> = self.known.iter().map(|name| format!("`{name}`")).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let problem = if self.has_password {
            "does not support one of the parameters (in a password, write an `&` as `%26`)"
                .to_owned()
        } else {
            format!("has no parameter `{name}`")
        };
        Err(Error::configuration(format!(
            "URL scheme `{backend}:` {problem}; supported parameters: {known}"
        )))
    }
}

impl fmt::Debug for Params {
    /// Omits values, which may be secret. Also omits names if there is a password parameter.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.pairs.iter().map(|(name, _)| name).filter(|_| !self.has_password);
        f.debug_set().entries(names).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn params(url: &str) -> Params {
        ConnectUrl::parse(url).unwrap().into_params()
    }

    #[test]
    fn an_inline_private_key_is_not_echoed() {
        let url = "a://h?tls_cert=/c.pem&tls_key=-----BEGIN%20PRIVATE%20KEY-----%0As3cret";
        let mut params = ConnectUrl::parse(url).unwrap().into_params();
        let error = TlsFiles::read(&mut params, true, "").unwrap_err().to_string();
        assert!(error.contains("name of a PEM file") && !error.contains("s3cret"), "{error}");
    }

    #[test]
    fn only_text_that_resembles_a_url_is_redacted() {
        for (keyword, safe) in [
            ("URL=redis://u:s3cret@h", "URL=redis:…"),
            ("my_user:s3cret@h", "my_user:…"),
            ("redis://h?password=s3cret", "redis:…"),
            ("/data/10:00/x", "/data/10:00/x"),
            ("stock:42", "stock:42"),
        ] {
            assert_eq!(shown(keyword), safe);
        }
    }

    #[test]
    fn splits_scheme_rest_and_parameters() {
        let url = ConnectUrl::parse("SQLite:a b/%C3%A9.db?ttl=5s&x=%26").unwrap();
        assert_eq!((url.scheme(), url.rest()), ("sqlite", "a b/%C3%A9.db"));
        let mut p = url.into_params();
        assert_eq!(p.duration("ttl").unwrap(), Some(Duration::from_secs(5)));
        assert_eq!(p.text("x").unwrap().as_deref(), Some("&"));
        p.finish("sqlite").unwrap();
    }

    #[test]
    fn errors_for_invalid_urls_include_a_remedy() {
        for (url, hint) in [
            ("locks.db", "has no scheme"),
            ("", "is empty"),
            (":x", "begin with a scheme"),
            ("/a:b", "begin with a scheme"),
            ("redis://:pw#1@h", "%23"),
            ("sqlite:x?a=%zz", "%25"),
            ("sqlite:x?a=1&a=2", "given twice"),
            ("redis://u:12?secret@h/0", "%3F"),
            ("redis://u:12?secret=@h/0", "%3F"),
            ("redis://u:12&se?cret%40h/0", "%3F"),
            ("sqlite:x?a b=1", "%26"),
            ("redis://h?password=12&secret", "%26"),
        ] {
            let error = ConnectUrl::parse(url).unwrap_err().to_string();
            assert!(error.contains(hint), "{url}: {error}");
            assert!(!error.contains("cret"), "{url}: {error}");
        }
    }

    #[test]
    fn unknown_parameters_list_the_known_ones() {
        let mut p = params("sqlite:x?tll=5s");
        p.text("ttl").unwrap();
        p.flag("migrate").unwrap();
        let error = p.finish("sqlite").unwrap_err().to_string();
        assert!(error.contains("`tll`") && error.contains("`migrate`, `ttl`"), "{error}");
    }

    #[test]
    fn possible_password_fragments_are_not_printed() {
        let mut p = params("redis://h?password=12&se=cret");
        assert!(!format!("{p:?}").contains("se"));
        p.text("password").unwrap();
        let error = p.finish("redis").unwrap_err().to_string();
        assert!(error.contains("%26") && !error.contains("`se`"), "{error}");
    }

    #[test]
    fn values_are_checked() {
        assert!(params("m:?ttl=5").duration("ttl").is_err());
        assert!(params("m:?ttl=-5s").duration("ttl").is_err());
        assert!(params("m:?ttl=").duration("ttl").is_err());
        assert!(params("m:?n=11").number("n", 1..=10).is_err());
        assert!(params("m:?f=yes").flag("f").is_err());
    }

    #[test]
    fn debug_hides_values() {
        let url = ConnectUrl::parse("redis://user:s3cret@h?password=s3cret").unwrap();
        assert!(!format!("{url:?}").contains("s3cret"));
        assert!(!format!("{:?}", url.into_params()).contains("s3cret"));
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in any::<String>()) {
            if let Ok(url) = ConnectUrl::parse(&text) {
                let _ = decode("rest", url.rest());
                let mut p = url.into_params();
                let _ = p.duration("ttl");
                let _ = p.finish("x");
            }
        }

        #[test]
        fn encoded_values_round_trip(value in "\\PC+") {
            let encoded = crate::encoding::encode(&value);
            let mut p = params(&format!("x:?v={encoded}"));
            let read = p.text("v").unwrap();
            prop_assert_eq!(read.as_deref(), Some(value.as_str()));
        }
    }
}
