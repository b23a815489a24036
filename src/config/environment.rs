//! Applies environment variable overrides to the configured locks.

use std::collections::BTreeMap;

use lockkit_core::{Error, Require, Result};

use super::file::{Entry, parse_capability};
use super::named::NamedLock;
use super::sharing::Backends;

const PREFIX: &str = "LOCKKIT_LOCK_";
const URL: &str = "_URL";
const REQUIRE: &str = "_REQUIRE";
const MIGRATE_FROM: &str = "_MIGRATE_FROM";

/// Returns the lock overrides in the process environment.
pub(super) fn process_overrides() -> Result<Vec<(String, String)>> {
    let overrides = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|name| is_override(name))?;
        Some((name, value))
    });
    overrides
        .map(|(name, value)| match value.into_string() {
            Ok(value) => Ok((name, value)),
            Err(_) => {
                Err(Error::configuration(format!("environment variable `{name}` is not UTF-8")))
            }
        })
        .collect()
}

/// Whether the environment variable `variable` overrides a lock setting. The prefix alone is not
/// enough: Kubernetes sets `LOCKKIT_LOCK_PORT` for a service named `lockkit-lock`.
fn is_override(variable: &str) -> bool {
    let rest = variable.strip_prefix(PREFIX);
    rest.is_some_and(|rest| {
        [URL, REQUIRE, MIGRATE_FROM].iter().any(|end| rest.len() > end.len() && rest.ends_with(end))
    })
}

/// Overrides the configuration file's `entries` with the environment `variables`. Fails if a
/// variable matches no entry.
pub(super) fn apply(
    entries: Vec<Entry>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Vec<NamedLock>> {
    let applies = |name: &str, value: &str| {
        is_override(name) && !(name.ends_with(REQUIRE) && value.is_empty())
    };
    let mut variables: BTreeMap<String, String> =
        variables.into_iter().filter(|(name, value)| applies(name, value)).collect();
    let mut stems: BTreeMap<String, String> = BTreeMap::new();
    let mut locks = Vec::new();
    let backends = Backends::default();
    for Entry { name, url, migrate_from, require } in entries {
        let stem = format!("{PREFIX}{}", name.to_ascii_uppercase().replace('-', "_"));
        if let Some(other) = stems.insert(stem.clone(), name.clone()) {
            return Err(Error::configuration(format!(
                "the locks `{other}` and `{name}` would have the same variable `{stem}{URL}`; \
                 rename one of the locks so that their environment variables differ"
            )));
        }
        let variable = format!("{stem}{URL}");
        let url = take_url(&mut variables, &variable)?.or(url).ok_or_else(|| {
            Error::configuration(format!(
                "the lock `{name}` has no `url` in the configuration file, and environment \
                 variable `{variable}` is not set"
            ))
        })?;
        let variable = format!("{stem}{REQUIRE}");
        let require = match variables.remove(&variable) {
            Some(list) => parse_requirements(&variable, &list)?,
            None => require,
        };
        let lock = NamedLock::new(name, &url, require, backends.clone());
        let migrate_from =
            take_url(&mut variables, &format!("{stem}{MIGRATE_FROM}"))?.or(migrate_from);
        locks.push(match migrate_from.filter(|old| old.trim() != "none") {
            Some(old) => lock.migrating_from(&old),
            None => lock,
        });
    }
    match variables.iter().find(|(_, value)| !value.is_empty()) {
        None => Ok(locks),
        Some((unmatched, _)) => {
            let known: Vec<_> = stems.keys().map(|stem| format!("`{stem}{URL}`")).collect();
            Err(Error::configuration(format!(
                "environment variable `{unmatched}` matches no lock in the configuration file; \
                 valid URL variables: {}",
                known.join(", ")
            )))
        }
    }
}

/// An empty value usually means that a secret is missing, and skipping it would select other stores.
fn take_url(variables: &mut BTreeMap<String, String>, variable: &str) -> Result<Option<String>> {
    match variables.remove(variable) {
        Some(url) if url.trim().is_empty() => Err(Error::configuration(format!(
            "environment variable `{variable}` is empty; give it a value or unset it"
        ))),
        url => Ok(url),
    }
}

/// Parses `list`, the value of `variable`: capabilities separated by commas, or `none`.
pub(crate) fn parse_requirements(variable: &str, list: &str) -> Result<Require> {
    if list == "none" {
        return Ok(Require::nothing());
    }
    list.split(',').map(str::trim).try_fold(Require::nothing(), |require, name| {
        let capability = parse_capability(name).map_err(Error::configuration);
        let context = format!("environment variable `{variable}`");
        Ok(require.and(capability.map_err(|error| error.context(&context))?))
    })
}
