//! `lockkit migrate`: checks a migration, performs its cut-over or rollback, and shows the next step.

pub(crate) mod args;
mod next_url;
mod report;

use std::sync::Arc;

use crate::migration::{Migration, Side, url};
use crate::{DistributedLock, Error};

use self::args::MigrateArgs;
use self::report::Report;
use crate::cli::output::exit::Exit;
use crate::cli::output::stdout::{print, print_json};
use crate::cli::output::table::Width;
use crate::cli::output::warnings;
use crate::cli::process::signals::Signals;
use crate::cli::store;
use crate::cli::store::env_file::Variables;
use crate::cli::store::selection::SelectedStore;

pub(crate) async fn migrate(args: MigrateArgs) -> Result<Exit, Exit> {
    let variables = Variables::read(args.store.env_file.as_deref())?;
    let selection = SelectedStore::resolve_with(&args.store, &variables)?;
    let Some(urls) = url::split(selection.url())? else {
        return Err(Exit::usage(
            "no migration is configured; name the old store with --migrate-from, \
             LOCKKIT_MIGRATE_FROM, or `migrate_from` in the configuration file",
        ));
    };
    selection.create_directory()?;
    let migration = Migration::open(selection.url())?;
    selection.prepare(migration.core())?;
    warnings::register(migration.core());
    let mut signals = Signals::register()?;
    let colliding =
        if args.roll_back { None } else { colliding_lock(&migration, &args, &variables)? };
    let request = async {
        // A cut-over that is already recorded may be repeated, because that only copies the records of jobs.
        if let Some(other) = &colliding
            && !migration.is_cut_over().await?
        {
            return Err(collision_error(other));
        }
        match args {
            MigrateArgs { cut_over: true, .. } => migration.cut_over().await,
            MigrateArgs { roll_back: true, .. } => migration.roll_back().await,
            _ => migration.check().await,
        }
    };
    let result = tokio::select! {
        signal = signals.next() => Err(Exit::signal(signal, "contacting the stores")),
        result = request => result.map_err(Exit::from),
    };
    let report = result.map(|tokens| Report::new(&migration, urls, tokens, &args));
    // Each store's own client holds the test key, and must finish releasing it.
    let clients = [Side::Old, Side::New].map(|side| Arc::clone(migration.store(side)));
    warnings::print_new();
    drop(migration);
    store::close_all(clients.iter()).await;
    if args.json { print_json(&report?) } else { print(report?.describe(Width::of_stdout())) }?;
    Ok(Exit::silent(0))
}

/// Returns the name of another lock of the configuration file that has the same record in the old store.
fn colliding_lock(
    migration: &Migration,
    args: &MigrateArgs,
    variables: &Variables,
) -> Result<Option<String>, Exit> {
    let Some(own_name) = &args.store.name else { return Ok(None) };
    let collides = |(name, selection): &(String, SelectedStore)| {
        name != own_name
            && Migration::open(selection.url()).is_ok_and(|other| migration.collides_with(&other))
    };
    let locks = SelectedStore::each_named(&args.store, variables)?;
    Ok(locks.into_iter().find(collides).map(|(name, _)| name))
}

fn collision_error(other: &str) -> Error {
    Error::configuration(format!(
        "the lock `{other}` leaves the same store for another one, and would share this lock's \
         cut-over record; add `migration_id=NAME` to the `url` of either lock, on every instance"
    ))
}
