//! `lockkit watch`: polls a key and prints each change of holder.

pub(crate) mod args;

use crate::Error;
use tokio::time::{MissedTickBehavior, interval};

use self::args::WatchArgs;
use crate::cli::output::exit::Exit;
use crate::cli::output::stdout::{check_reader, print, print_json};
use crate::cli::store::key_state::KeyState;
use crate::cli::store::{self, misplaced};

pub(crate) async fn watch(args: WatchArgs) -> Result<!, Exit> {
    let key = misplaced::key(&args.key)?;
    let lock = store::connect_to_list(&args.store).await?;
    let mut ticks = interval(args.every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut previous: Option<KeyState> = None;
    loop {
        ticks.tick().await;
        check_reader()?;
        let state = match KeyState::fetch(&lock, &key).await {
            // An outage may be temporary, but all other errors are permanent.
            Err(error @ Error::Unavailable(_)) => KeyState::unknown(&lock, &key, &error),
            result => result?,
        };
        if previous.as_ref().is_none_or(|previous| !previous.has_same_holders(&state)) {
            if args.json { print_json(&state) } else { print(state.log_line()) }?;
            previous = Some(state);
        }
    }
}
