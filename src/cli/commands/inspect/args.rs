//! The arguments of `lockkit inspect`.

use clap::Args;

use crate::cli::commands::COMMON_EXIT_CODES;
use crate::cli::commands::schedule::ScheduleArgs;
use crate::cli::store::args::StoreArgs;

const JSON_HELP: &str = "\
With --json, prints one object on one line. Unavailable values are null.
  key, backend  the key and the name of the backend
  at            the time of the query, such as 2026-01-31T12:00:00.000Z
  state         \"held\", \"free\" or, with the cause in `error`, \"unknown\"
  holder        null unless the key is held, otherwise:
    mode            \"exclusive\", \"shared\" or \"permit\"
    limit           the number of permits
    label           the description that the holder supplied
    fence, token    the fencing token and claim token of the oldest holder
    held_for_ms     the time since its grant (not on etcd and ZooKeeper)
    claimed_ago_ms  the time since its request, including any wait
    expires_in_ms   the maximum time until the key is free, unless renewed
    holders         the number of holders (several in shared and permit mode)
    waiting         the number of waiters, if the store keeps a queue
  store         the URL of the store, without credentials and tuning
  last_success  the start of the last successful run of the job with this key,
                or its occurrence if it ran on a schedule
  last_success_error  the cause, if the job's record cannot be read
  job_state, last_attempt  `state` and `last_attempt` of `lockkit jobs --json`
  scheduled_at, next_due  with --schedule: the latest and the next occurrence
  overdue       with --schedule: whether the latest occurrence has yet to
                succeed, unless it was skipped as \"first seen\"";

/// Show the holder of a key, when its lease expires, and the state of its job.
///
/// The SQL strategies `advisory` and `for-update` cannot report a holder, so the exit code is 64.
/// The job is still shown if there is one.
///
/// `inspect`, `list`, `watch` and `jobs` create nothing, and treat a missing table or SQLite file as
/// empty. They need only read access to a primary server, but write access to a SQLite file. A
/// PostgreSQL login with `default_transaction_read_only` never reads from a standby, but can read
/// outdated data from a former primary that was only made read-only.
#[derive(Debug, Args)]
#[command(override_usage = "lockkit inspect [OPTIONS] <KEY>")]
#[command(after_help = format!(
    "{JSON_HELP}\n\nExit codes:\n    0  the key is held\n    1  the key is free\n{COMMON_EXIT_CODES}"
))]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    #[command(flatten)]
    pub(crate) calendar: ScheduleArgs,

    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,

    /// The key, as passed to `lockkit run` or to the library.
    pub(crate) key: String,
}
