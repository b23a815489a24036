//! The arguments of `lockkit watch`.

use std::time::Duration;

use clap::Args;

use crate::cli::commands::COMMON_EXIT_CODES;
use crate::cli::commands::parsers;
use crate::cli::store::args::StoreArgs;

/// Show the holder of a key whenever it changes.
///
/// lockkit polls until it is interrupted, so it misses a holder that acquires and releases between
/// two polls. It does not join the wait queue. If the store becomes unavailable, lockkit
/// reports the outage and keeps polling.
#[derive(Debug, Args)]
#[command(override_usage = "lockkit watch [OPTIONS] <KEY>")]
#[command(after_help = format!(
    "With --json, prints one line per change, in the format of `lockkit inspect --json`, without \
     the store and the last success. During an outage, `state` is \"unknown\" and `error` \
     contains the cause.\n\n\
     Exit codes:\n{COMMON_EXIT_CODES}\n  128+n  interrupted by signal n, such as Ctrl-C"
))]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// The polling interval.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration, default_value = "1s")]
    pub(crate) every: Duration,

    /// Print JSON, one line per change.
    #[arg(long)]
    pub(crate) json: bool,

    /// The key to watch.
    pub(crate) key: String,
}
