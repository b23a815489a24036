//! `lockkit list`: prints the held keys and their holders.

pub(crate) mod args;

use std::collections::BTreeMap;
use std::fmt;

use crate::{Cursor, Holder, Key, LockExt};
use lockkit_core::support::redact;

use self::args::ListArgs;
use crate::cli::output::escaped;
use crate::cli::output::exit::Exit;
use crate::cli::output::stderr;
use crate::cli::output::stdout::{print, print_json};
use crate::cli::store::key_state::KeyState;
use crate::cli::store::{self, LockClient, misplaced};

pub(crate) async fn list(args: ListArgs) -> Result<Exit, Exit> {
    misplaced::warn_about_url(&args.prefix, "prefix");
    let lock = store::connect_to_list(&args.store).await?;
    let limit = usize::try_from(args.limit.get()).unwrap_or(usize::MAX);
    let mut held = BTreeMap::new();
    let mut cursor = None::<Cursor>;
    let mut truncated = false;
    loop {
        let page = lock.list(&args.prefix, cursor.as_ref()).await?;
        // Some stores return the same key on more than one page.
        let mut new: Vec<_> = page.keys.into_iter().filter(|key| !held.contains_key(key)).collect();
        let remaining = limit - held.len();
        truncated |= new.len() > remaining;
        new.truncate(remaining);
        held.extend(fetch_holders(&lock, new).await?);
        cursor = page.next;
        if cursor.is_none() || truncated || held.len() >= limit {
            break;
        }
    }
    truncated |= cursor.is_some();
    if args.json {
        held.values().try_for_each(print_json)?;
    } else if !held.is_empty() {
        print(Lines(&held))?;
    }
    if truncated {
        stderr::print(format_args!(
            "there may be more than {limit} keys; narrow the prefix or raise --limit"
        ));
    }
    Ok(Exit::silent(0))
}

/// Inspects the keys, and omits those that were released since they were listed.
async fn fetch_holders(lock: &LockClient, keys: Vec<Key>) -> Result<Vec<(Key, KeyState)>, Exit> {
    let holders = lock.administer().holders(&keys).await?;
    let state = |(key, holder): (Key, Option<Holder>)| {
        let state = KeyState::of(lock, &key, Some(holder?));
        Some((key, state))
    };
    Ok(keys.into_iter().zip(holders).filter_map(state).collect())
}

/// Displays one line per key.
struct Lines<'a>(&'a BTreeMap<Key, KeyState>);

impl fmt::Display for Lines<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.0.keys().map(|key| escaped(&redact(key.as_str()))).collect();
        // Cap the padding, so that one long key does not widen every line.
        let width = keys.iter().map(|key| key.chars().count()).max().unwrap_or(0).min(40);
        for (index, (key, state)) in keys.iter().zip(self.0.values()).enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            write!(f, "{separator}{key:<width$}  ")?;
            if let Some(holder) = state.holder() {
                write!(f, "{holder}")?;
            }
        }
        Ok(())
    }
}
