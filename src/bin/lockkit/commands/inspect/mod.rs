//! `lockkit inspect`: prints the holder of a key.

pub(crate) mod args;

use lockkit::Key;

use self::args::InspectArgs;
use crate::output::exit::{Exit, NOT_HELD};
use crate::output::stdout::{print, print_json};
use crate::store;
use crate::store::key_state::KeyState;

pub(crate) async fn inspect(args: InspectArgs) -> Result<Exit, Exit> {
    let key = Key::new(args.key.as_str())?;
    let lock = store::connect_once(&args.store).await?;
    let state = KeyState::fetch(&lock, &key).await?;
    if args.json { print_json(&state) } else { print(&state) }?;
    Ok(Exit::silent(if state.holder().is_some() { 0 } else { NOT_HELD }))
}
