//! `lockkit release`: force-releases a lock.

pub(crate) mod args;

use std::io::{IsTerminal, Write};

use crate::{Holder, Key, Which};
use serde::Serialize;

use self::args::ReleaseArgs;
use crate::cli::output::exit::{Exit, NOT_HELD};
use crate::cli::output::stderr;
use crate::cli::output::stdout::{print, print_json};
use crate::cli::output::table::{Table, Width};
use crate::cli::store::key_state::KeyState;
use crate::cli::store::{self, misplaced};

/// The JSON output. Its field names are stable.
#[derive(Debug, Serialize)]
struct Outcome<'a> {
    #[serde(flatten)]
    before: &'a KeyState,
    released: bool,
}

pub(crate) async fn release(args: ReleaseArgs) -> Result<Exit, Exit> {
    let key = misplaced::key(&args.key)?;
    let lock = store::connect_once(&args.store).await?;
    let before = KeyState::fetch(&lock, &key).await?;
    let mut selector = args.selector();
    let interactive = !args.yes && std::io::stdin().is_terminal();
    if interactive && let Some(holder) = before.holder() {
        if !confirm(&before)? {
            return Err(Exit::new(NOT_HELD, "nothing was released"));
        }
        let now = KeyState::fetch(&lock, &key).await?;
        if !before.has_same_holders(&now) {
            let now = now.describe([], Width::Unlimited);
            let changed = format!("nothing was released, because the holder changed: {now}");
            stderr::print_lines(&changed);
            return Err(Exit::silent(NOT_HELD));
        }
        selector = restrict_to_holder(selector, holder);
    }
    // If the key was free, there was no prompt. Do not release a holder that has arrived since.
    let unconfirmed = interactive && before.holder().is_none();
    let released = !unconfirmed && lock.force_release(&key, selector).await?;
    if args.json {
        print_json(&Outcome { before: &before, released })?;
    } else if released {
        let message = released_message(&key, before.holder());
        print(Table::paragraph(&message).render(Width::of_stdout()))?;
    }
    if released {
        Ok(Exit::silent(0))
    } else if args.json {
        Ok(Exit::silent(NOT_HELD))
    } else {
        Err(Exit::new(NOT_HELD, not_released_message(&key, selector, before.holder())))
    }
}

/// Shows the holder and prompts for confirmation.
fn confirm(state: &KeyState) -> Result<bool, Exit> {
    let mut err = std::io::stderr();
    let state = state.describe([], Width::Unlimited);
    let _ = write!(err, "{state}\nForce-release this lock? [y/N] ");
    let mut input = String::new();
    std::io::stdin()
        .read_line(&mut input)
        .map_err(|error| Exit::usage(format!("cannot read the confirmation: {error}")))?;
    Ok(matches!(input.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Restricts `--force` to the holder that the user confirmed, because another client may acquire
/// the key before the release reaches the store. If there are several holders, the selector is
/// unchanged, because `Which` cannot select a specific set of holders.
fn restrict_to_holder(selector: Which, holder: &Holder) -> Which {
    match (selector, holder.token) {
        (Which::Whoever, Some(token)) if holder.holders == 1 => Which::Token(token),
        _ => selector,
    }
}

fn released_message(key: &Key, before: Option<&Holder>) -> String {
    match before {
        Some(holder) => format!("`{}` was force-released; it was {holder}", key.redacted()),
        None => format!("`{}` was force-released", key.redacted()),
    }
}

fn not_released_message(key: &Key, selector: Which, before: Option<&Holder>) -> String {
    match (selector, before) {
        (_, None) => format!("`{}` is not held", key.redacted()),
        (Which::Fence(fence), Some(holder)) => {
            format!("no holder of `{}` has fencing token {fence}; it was {holder}", key.redacted())
        }
        (Which::Token(_), Some(holder)) => {
            format!("no holder of `{}` has that claim token; it was {holder}", key.redacted())
        }
        _ => format!("`{}` is no longer held", key.redacted()),
    }
}
