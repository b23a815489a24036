//! The arguments of `lockkit forget`.

use clap::Args;

use crate::cli::commands::COMMON_EXIT_CODES;
use crate::cli::store::args::StoreArgs;

/// Delete the record of a job that uses `lockkit run --once-per` or `--schedule`.
///
/// The job is then due, and its periods start again at its next attempt. Use this for a retired
/// job, to force another run, or if a machine with a wrong clock wrote the record.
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
