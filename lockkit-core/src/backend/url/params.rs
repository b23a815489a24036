//! The query parameters of a URL.

use std::fmt;
use std::time::Duration;

use super::decode;
use crate::types::{Error, Result};
use crate::util::is_password;

/// The only parameter that may be repeated. sqlx concatenates its values.
const REPEATABLE: &str = "options";

/// The query parameters of a URL.
///
/// Each accessor removes the parameter that it reads. Afterwards, call [`Params::finish`] to reject
/// unknown parameters.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Params {
    pairs: Vec<Pair>,
    /// The names to list in the error for an unknown parameter.
    known: Vec<&'static str>,
    /// Other accepted names, which are only suggested.
    tolerated: Vec<&'static str>,
    /// If set, unknown names are not printed: they may be part of a password with an unescaped `&`
    /// or `?`.
    may_split_password: bool,
}

#[derive(Clone, PartialEq, Eq)]
struct Pair {
    name: String,
    value: String,
    /// The value with each unescaped `+` decoded as a space.
    form_value: String,
}

impl Params {
    pub(super) fn parse(query: &str) -> Result<Self> {
        let mut pairs: Vec<Pair> = Vec::new();
        let mut may_split_password = query.contains('@');
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            // Do not quote the pair: it may be part of a password with an unescaped `?` or `&`.
            let malformed = || {
                Error::configuration(
                    "the URL's query must consist of `name=value` pairs; in a password or a \
                     value, write a `?` as `%3F` and an `&` as `%26`",
                )
            };
            let (name, encoded) = pair.split_once('=').ok_or_else(malformed)?;
            let name = decode("a URL parameter's name", name)?;
            let value = decode("a URL parameter's value", encoded)?;
            let form_value = decode("a URL parameter's value", &encoded.replace('+', " "))?;
            // A password may contain any text. If it swallows a parameter, the login fails.
            if starts_second_query(pair) && !is_password(&name) {
                return Err(Error::configuration(
                    "the URL has a second `?` before a parameter; write `&` between parameters, as \
                     in `?a=1&b=2`, or `%3F` for a `?` that belongs to a value",
                ));
            }
            if !name.chars().all(is_name_character) {
                return Err(malformed());
            }
            may_split_password |= is_password(&name);
            match pairs.iter().find(|pair| pair.name == name && name != REPEATABLE) {
                None => pairs.push(Pair { name, value, form_value }),
                Some(first) if first.value == value => {}
                Some(_) => {
                    return Err(Error::configuration(format!(
                        "URL parameter `{name}` is given twice"
                    )));
                }
            }
        }
        Ok(Self { pairs, may_split_password, ..Self::default() })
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
        let at = self.position(name)?;
        Some(self.pairs.remove(at).value)
    }

    /// Takes all parameters whose names `select` accepts, in order, to pass them on to a driver.
    /// Unlike the other accessors, it decodes `+` as a space, as sqlx and the `redis` crate do.
    pub fn take_for_driver(&mut self, select: impl Fn(&str) -> bool) -> Vec<(String, String)> {
        let taken = self.pairs.extract_if(.., |pair| select(&pair.name));
        taken.map(|pair| (pair.name, pair.form_value)).collect()
    }

    /// Takes another library's parameter, decoded as by [`take_for_driver`](Self::take_for_driver).
    /// [`finish`](Self::finish) suggests `name` for a typo, but does not list it as supported.
    pub fn take_foreign(&mut self, name: &'static str) -> Option<String> {
        self.tolerated.push(name);
        let at = self.position(name)?;
        Some(self.pairs.remove(at).form_value)
    }

    /// Renames the parameters in `aliases` to `name`. Call it before taking `name`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if two of the spellings have different values.
    pub fn alias(&mut self, name: &'static str, aliases: &[&'static str]) -> Result<()> {
        self.tolerated.extend(aliases);
        for alias in aliases {
            let Some(at) = self.position(alias) else { continue };
            match self.position(name) {
                None => name.clone_into(&mut self.pairs[at].name),
                Some(other) if self.pairs[other].value == self.pairs[at].value => {
                    self.pairs.remove(at);
                }
                Some(_) => {
                    return Err(Error::configuration(format!(
                        "URL parameter `{name}` is given twice, also as `{alias}`"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Discards parameters that other libraries define and that cannot affect locking or security.
    pub fn ignore(&mut self, names: &[&'static str]) {
        self.tolerated.extend(names);
        self.pairs.retain(|pair| !names.contains(&pair.name.as_str()));
    }

    /// Rejects parameters that cannot be honoured. `reason` explains why, and what to use instead.
    ///
    /// # Errors
    /// [`Error::Configuration`] if one of `names` is present.
    pub fn refuse(&self, names: &[&str], reason: &str) -> Result<()> {
        names.iter().find(|name| self.position(name).is_some()).map_or(Ok(()), |name| {
            Err(Error::configuration(format!("URL parameter `{name}` is not supported: {reason}")))
        })
    }

    /// Takes a duration: a number with a unit, as in `30s`, `500ms` or `1m 30s`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the value is not a duration.
    pub fn duration(&mut self, name: &'static str) -> Result<Option<Duration>> {
        self.text(name)?.map(|text| Self::parse_duration(name, &text)).transpose()
    }

    /// Takes `connect_timeout`: a [duration](Self::duration), or a number of seconds as in libpq.
    /// Zero, which means no limit in libpq, selects the default.
    ///
    /// # Errors
    /// [`Error::Configuration`] for any other value.
    pub fn connect_timeout(&mut self) -> Result<Option<Duration>> {
        /// Keeps deadline arithmetic from overflowing.
        const MAX: Duration = Duration::from_hours(24);
        let name = "connect_timeout";
        let Some(text) = self.text(name)? else { return Ok(None) };
        let seconds = text.parse().map(Duration::from_secs);
        let timeout = seconds.or_else(|_| Self::parse_duration(name, &text))?;
        Ok(Some(timeout.min(MAX)).filter(|timeout| !timeout.is_zero()))
    }

    /// Parses `text` in the format of [`Params::duration`]. `name` is used in the error message.
    ///
    /// # Errors
    /// [`Error::Configuration`] if `text` is not a duration.
    pub fn parse_duration(name: &str, text: &str) -> Result<Duration> {
        humantime::parse_duration(text).map_err(|e| match text.parse::<u32>() {
            Ok(n) => Error::configuration(format!(
                "URL parameter `{name}` is not a duration, because it has no unit; write \
                 `{name}={n}s` or `{name}={n}ms`"
            )),
            Err(_) => Error::configuration(format!(
                "URL parameter `{name}` is not a duration such as `30s`, `500ms` or `1m 30s`"
            ))
            .with_source(e),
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
    /// [`Error::Configuration`] that names the first unknown parameter, suggests a similar one and
    /// lists the known ones.
    pub fn finish(mut self, backend: &str) -> Result<()> {
        let Some(Pair { name, .. }) = self.pairs.first() else { return Ok(()) };
        self.known.sort_unstable();
        self.known.dedup();
        let known: Vec<_> = self.known.iter().map(|name| format!("`{name}`")).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let problem = if self.may_split_password {
            "does not support one of the parameters (in a password, write an `&` as `%26` and a \
             `?` as `%3F`)"
                .to_owned()
        } else {
            format!("has no parameter `{name}`")
        };
        let similar = closest(name, self.known.iter().chain(&self.tolerated).copied());
        let suggestion = similar.map(|name| format!(" (did you mean `{name}`?)"));
        Err(Error::configuration(format!(
            "URL scheme `{backend}:` {problem}{}; supported parameters: {known}",
            suggestion.unwrap_or_default()
        )))
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.pairs.iter().position(|pair| pair.name == name)
    }
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-.[]".contains(c)
}

/// Whether the still encoded `pair` contains `?name=`, as it does after a query was appended to a
/// URL that already had one.
fn starts_second_query(pair: &str) -> bool {
    let is_name =
        |text: &str| !text.is_empty() && text.chars().all(|c| is_name_character(c) || c == '%');
    pair.split('?').skip(1).filter_map(|rest| rest.split_once('=')).any(|(name, _)| is_name(name))
}

impl fmt::Debug for Params {
    /// Omits values, which may be secret. Also omits names if they may be part of a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = if self.may_split_password { &[] } else { self.pairs.as_slice() };
        f.debug_set().entries(shown.iter().map(|pair| &pair.name)).finish()
    }
}

/// Returns the candidate that `typed` most likely misspells, if any is close. Ignores case.
pub fn closest<'a>(typed: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let typed = typed.to_ascii_lowercase();
    let limit = (typed.len() / 4).clamp(1, 3);
    let scored = candidates.into_iter().map(|candidate| {
        (strsim::osa_distance(&typed, &candidate.to_ascii_lowercase()), candidate)
    });
    let close = scored.filter(|(distance, _)| *distance <= limit);
    close.min_by_key(|(distance, _)| *distance).map(|(_, candidate)| candidate)
}

/// Returns a warning if the duration `text`, the value of the option `name`, uses the unit `M`. It
/// means months, but is easily written for minutes.
pub fn months_warning(name: &str, text: &str) -> Option<String> {
    let uses_months = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    (uses_months && humantime::parse_duration(text).is_ok()).then(|| {
        format!(
            "in `{name}`, the unit `M` means months; write `m` for minutes, or `months` to \
             silence this warning"
        )
    })
}
