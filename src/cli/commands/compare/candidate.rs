//! Names and connects the stores to compare.

use std::time::Duration;

use crate::Capabilities;
use crate::connect::registry;
use crate::migration;

use super::args::CompareArgs;
use crate::cli::output::exit::Exit;
use crate::cli::store::args::StoreArgs;
use crate::cli::store::env_file::Variables;
use crate::cli::store::location::with_params;
use crate::cli::store::selection::SelectedStore;
use crate::cli::store::{self, LockClient};

/// How long to retry connecting, in case the store is still starting.
const CONNECT_RETRY_TIME: Duration = Duration::from_secs(5);

/// A store under test.
pub(crate) struct Candidate {
    pub(crate) name: String,
    /// Whether the user has chosen the name.
    pub(crate) is_named: bool,
    pub(crate) url: String,
    /// One client per task, each with its own connections.
    pub(crate) clients: Vec<LockClient>,
}

impl Candidate {
    pub(crate) fn capabilities(&self) -> &Capabilities {
        self.clients[0].core().capabilities()
    }
}

pub(crate) async fn connect_all(args: &CompareArgs) -> Result<Vec<Candidate>, Exit> {
    let mut candidates: Vec<Candidate> = Vec::new();
    for (name, selection) in select_all(args)? {
        let url = selection.url();
        let is_named = name.is_some();
        let (name, count) = match name {
            Some(name) => (name.to_owned(), 1),
            None => (
                default_name(url),
                candidates.iter().filter(|c| same_default_name(&c.url, url)).count() + 1,
            ),
        };
        let name = if count > 1 { format!("{name} #{count}") } else { name };
        if candidates.iter().any(|candidate| candidate.name == name) {
            return Err(Exit::usage(format!("two stores have the name `{name}`")));
        }
        candidates.push(connect(name, is_named, selection, args).await?);
    }
    Ok(candidates)
}

/// Selects each store, with the name that the user has given it.
fn select_all(args: &CompareArgs) -> Result<Vec<(Option<&str>, SelectedStore)>, Exit> {
    let variables = Variables::read(args.env_file.as_deref())?;
    let mut selected = Vec::new();
    for (arg, number) in args.urls.iter().chain(&args.url_flags).zip(1..) {
        let (name, url) = split_name(arg.trim());
        // In an invalid argument, the apparent name or scheme may be part of a secret.
        crate::open(url).map_err(|error| Exit::from(error).context(&format!("URL {number}")))?;
        selected.push((name, SelectedStore::from_url(url.trim(), &args.requirements, &variables)?));
    }

    for name in &args.locks {
        let store = StoreArgs {
            name: Some(name.clone()),
            config: args.config.clone(),
            // LOCKKIT_MIGRATE_FROM belongs to LOCKKIT_URL, which `compare` does not use.
            migrate_from: Some("none".to_owned()),
            requirements: args.requirements.clone(),
            ..StoreArgs::default()
        };
        selected.push((Some(name.as_str()), SelectedStore::resolve_with(&store, &variables)?));
    }
    Ok(selected)
}

async fn connect(
    name: String,
    is_named: bool,
    selection: SelectedStore,
    args: &CompareArgs,
) -> Result<Candidate, Exit> {
    let selection = selection.for_test_keys();
    let mut clients = Vec::new();
    for _ in 0..args.tasks {
        let client = store::connect(&selection, CONNECT_RETRY_TIME, None).await;
        let client = client.map_err(|exit| exit.context(&name))?;
        client.core().await_short_grace_period().await;
        clients.push(client);
    }
    Ok(Candidate { name, is_named, url: selection.url().to_owned(), clients })
}

/// Splits `NAME=URL`. The name is optional. Other text with a `=`, such as a libpq keyword string,
/// stays whole, because its start may be a secret.
fn split_name(arg: &str) -> (Option<&str>, &str) {
    let is_name = |name: &str| !name.is_empty() && !name.contains([':', '/', '?']);
    let has_scheme = |url: &str| url.split_once(':').is_some_and(|(start, _)| !start.contains('='));
    match arg.split_once('=') {
        Some((name, url)) if is_name(name) && has_scheme(url) => (Some(name), url),
        _ => (None, arg),
    }
}

/// Returns the scheme and the parameters that affect results. The address and credentials are
/// omitted, because reports are published and a baseline must still match after a port changes.
fn default_name(url: &str) -> String {
    if let Ok(Some([old, new])) = migration::url::split(url) {
        return format!("{} to {}", default_name(old), default_name(new));
    }
    let Some((url, backend)) = registry::parse(url) else { return "?".to_owned() };
    with_params(url.scheme().to_owned(), url, backend.variant_parameters)
}

fn same_default_name(url: &str, other: &str) -> bool {
    default_name(url) == default_name(other)
}

#[cfg(test)]
#[cfg(all(feature = "redis", feature = "etcd"))]
mod tests {
    use super::*;

    #[test]
    fn names_are_explicit_or_derived_without_secrets() {
        assert_eq!(split_name("fast=redis://h?fair=true"), (Some("fast"), "redis://h?fair=true"));
        assert_eq!(split_name("redis://h?fair=true"), (None, "redis://h?fair=true"));
        assert_eq!(default_name("redis://u:s3cret@h:1/0?fair=true&ttl=5s"), "redis?fair=true");
        assert_eq!(default_name("sqlite:/tmp/x.db"), "sqlite");
        assert_eq!(default_name("migrate:redis://h?fair=true|etcd://e"), "redis?fair=true to etcd");
    }
}
