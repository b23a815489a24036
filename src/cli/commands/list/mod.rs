//! `lockkit list`: prints the held keys and their holders.

pub(crate) mod args;

use std::collections::BTreeMap;

use crate::{Cursor, Holder, Key, LockExt};
use lockkit_core::support::redact;

use self::args::ListArgs;
use crate::cli::output::exit::Exit;
use crate::cli::output::stdout::{print_json, print_listing};
use crate::cli::output::{stderr, time};
use crate::cli::store::key_state::KeyState;
use crate::cli::store::{self, LockClient, misplaced};

const HEADER: [&str; 5] = ["KEY", "MODE", "AGE", "FREE IN", "HOLDER"];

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
    } else {
        print_table(&held, &args.prefix)?;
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

fn print_table(held: &BTreeMap<Key, KeyState>, prefix: &str) -> Result<(), Exit> {
    let rows = held.iter().filter_map(|(key, state)| Some(row(key, state.holder()?)));
    let if_empty = match prefix {
        "" => "No key is held.",
        _ => "No key with this prefix is held.",
    };
    print_listing(HEADER, rows.collect(), if_empty)
}

fn row(key: &Key, holder: &Holder) -> [String; 5] {
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let mut holders = or_dash(holder.label.as_deref().map(|label| redact(label).into_owned()));
    if holder.holders > 1 {
        holders = format!("{holders} and {} more", holder.holders - 1);
    }
    [
        redact(key.as_str()).into_owned(),
        holder.mode.to_string(),
        or_dash(holder.held_for.or(holder.claimed_ago).map(time::approximate)),
        or_dash(holder.expires_in.map(time::approximate)),
        holders,
    ]
}
