//! The arguments of `lockkit jobs`.

use std::time::Duration;

use clap::Args;

use crate::cli::commands::{COMMON_EXIT_CODES, parsers};
use crate::cli::store::args::StoreArgs;

const DETAILS: &str = "\
States:
  new      the job has a schedule, but no attempt yet
  running  the last attempt holds the key; after a crash, for up to one TTL
  ok       the last attempt succeeded
  failed   the last attempt failed, or lost its lock
  crashed  the last attempt ended without recording how
  unknown  the last attempt is running or has crashed, and this user cannot see
           its holder; or the store has neither that attempt nor its success

With --json, prints one line per job. Unavailable values are null.
  key, state    as in the table
  schedule      the expression and time zone of the job's latest call
  period_ms     its period, if it had no schedule
  last_success  the start of the last successful run, or its occurrence
  last_attempt  null if it was not recorded, otherwise:
    started_at      its start, such as 2026-01-31T12:00:00.000Z
    duration_ms     how long it took, to within 1 % and a second
    exit_code       its exit code, if it failed under `lockkit run`
    label           the description of its holder, while it is running
  next_due      the oldest occurrence or period that has not succeeded, unless
                its first attempt started within --grace and is still running;
                null if the record lacks the schedule, or is far in the future
  overdue       whether `next_due` is more than --grace in the past; null if it
                is not, but the attempt may have crashed
  holder_error  why this user cannot see whether the last attempt is running";

/// List jobs, how their last attempts ended, and when they are due.
///
/// A job is a key that `lockkit run --schedule`, `--once-per` or the library's equivalents have
/// used. The store provides the schedule of each job's latest call. `lockkit forget` removes
/// a retired job.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "{DETAILS}\n\nExit codes:\n    0  success\n    1  with --check: a job is overdue or cannot be checked, or there is no job\n       with --strict, also: the state of a job is unknown\n{COMMON_EXIT_CODES}"
))]
pub(crate) struct JobsArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Print JSON, one line per job.
    #[arg(long)]
    pub(crate) json: bool,

    /// Exit with 1 if a job is overdue by more than --grace, or if there is no job.
    ///
    /// The check also fails if the record of a job does not show when it is due. It uses the schedule
    /// of the job's latest call, so a call with an edited schedule ends an alert.
    #[arg(long)]
    pub(crate) check: bool,

    /// Like --check, but also exit with 1 if the state of a job is unknown.
    #[arg(long)]
    pub(crate) strict: bool,

    /// How long after it is due a job may still lack a success.
    ///
    /// A first attempt that starts within this time may run until the job is next due. Once an attempt
    /// has failed, the job stays overdue until it succeeds, also while a retry is running.
    #[arg(long, value_name = "DURATION", value_parser = parsers::duration, default_value = "1h")]
    pub(crate) grace: Duration,

    /// List only jobs whose keys have this prefix, for example `nightly:`.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
}
