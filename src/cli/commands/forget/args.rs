//! The arguments of `lockkit forget`.

use clap::Args;

use crate::cli::commands::COMMON_EXIT_CODES;
use crate::cli::store::args::StoreArgs;

/// Delete the record of a job that uses `lockkit run --once-per` or `--schedule`.
///
/// Use this for a retired job, or if a machine with a wrong clock wrote the record. The job's next
/// call treats it as new. With --once-per, that call runs it, and its periods start again. With
/// --schedule, it waits for the next occurrence, unless the last one is at most 5 minutes old. To
/// run a scheduled job again now, call `lockkit run` with its key, but without --schedule and --tz.
///
/// This does not affect the lock. A run that is in progress still records its success.
#[derive(Debug, Args)]
#[command(override_usage = "lockkit forget [OPTIONS] <KEY>")]
#[command(after_help = format!(
    "Exit codes:\n    0  the record was deleted\n    1  the key has no job record\n{COMMON_EXIT_CODES}"
))]
pub(crate) struct ForgetArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// The key of the job, as passed to `lockkit run` or to the library.
    pub(crate) key: String,
}
