//! The arguments of `lockkit migrate`.

use clap::Args;

use crate::cli::store::args::StoreArgs;

const DETAILS: &str = "\
A migration has three steps:
  1. Give every instance the new URL, with the old one in `migrate_from`.
  2. When no instance uses the old URL alone, run `lockkit migrate --cut-over`.
  3. Give every instance the URL that it prints, without `migrate_from`.

Without --cut-over or --roll-back, lockkit checks both stores and shows the next step. It briefly \
locks a test key in both, and creates the place for the cut-over record.

With --json, prints one object:
  old, new      the names of the two backends
  lost          the capabilities that only the old store has, as in --require
  gained        the capabilities that only the new store has
  notes         other differences, as sentences
  tokens_from   \"old\" or \"new\", or null unless both stores have fencing tokens
  fence_offset  the number that is added to that store's tokens, or null

Exit codes:
    0  both stores work, and any requested change is recorded
   64  usage or configuration error
   69  a store is unavailable; a requested change may have taken effect, so
       repeat it
   70  internal or operating system error
   75  a concurrent or recently killed `lockkit migrate` holds the test key
   77  permission denied by a store or the file system";

/// Check a migration between two stores, and switch its fencing tokens.
#[derive(Debug, Args)]
#[command(after_help = DETAILS)]
#[command(override_usage = "lockkit migrate [OPTIONS] --migrate-from <URL> --url <URL>")]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Make migrating instances issue the new store's fencing tokens, and copy the job records to
    /// it. No instance may still use the old URL alone.
    #[arg(long)]
    pub(crate) cut_over: bool,

    /// Undo --cut-over. No instance may still use the new URL alone.
    #[arg(long, conflicts_with = "cut_over")]
    pub(crate) roll_back: bool,

    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}
