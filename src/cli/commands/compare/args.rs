//! The arguments of `lockkit compare`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};

use crate::cli::commands::parsers;
use crate::cli::store::args::Requirements;

const DETAILS: &str = "\
The lock services take turns in short rounds, so background load affects them equally. lockkit exits \
with 2 if it observes two concurrent holders or a fencing token that does not increase, unless the \
backend declares that possible under the injected fault. A clean run does not prove that a service \
is safe.

Faults follow the workloads. For each fault and service, three holder processes contend for one \
key. --faults takes about a minute per service, and never stops or reconfigures a server:
  kill       the holder is killed
  pause      the holder is paused past its TTL
  partition  the holder is cut off from the store
  reset      all connections are reset
  slow       all traffic is delayed by TTL/30 each way
  host       one of the URL's hosts stops responding

--fault runs its command with `sh -c`, once per service, with the service's name in LOCKKIT_SERVICE \
and the fault's in LOCKKIT_FAULT. The fault lasts while the command runs, and counts as a failover. \
If a fault cannot be injected or its command fails, it is reported as not tested.

The cost of a cycle (acquire and release) is a ratio: its duration divided by that of the store's raw \
lock and unlock commands, measured in the same rounds. --baseline compares costs with the JSON report \
of an earlier run. A service that has moved to another backend is compared only by its rate.

A regression counts if it exceeds --max-regression after allowing for the noise of both runs (two \
standard errors of the median over the rounds, plus any increase in CPU contention), and if two \
additional runs confirm it.

Exit codes:
    0  no safety violation or regression
    1  slower or less safe than the baseline, or incomplete with --strict
    2  safety violation
   64  usage or configuration error
   69  a lock service is unavailable
   70  internal or operating system error
   75  another process holds the benchmark keys
   76  a lock was lost: it was force-released, or the store lost data
   77  permission denied by a lock service or the file system
  128+n  interrupted by signal n";

/// Benchmark lock services, inject faults and check for safety violations.
#[derive(Debug, Args)]
#[command(after_help = DETAILS, group = ArgGroup::new("any_fault").multiple(true))]
#[command(group = ArgGroup::new("services").multiple(true).required(true))]
pub(crate) struct CompareArgs {
    /// The workloads to run.
    #[arg(
        long,
        value_name = "WORKLOAD",
        value_enum,
        value_delimiter = ',',
        default_value = "uncontended,contended,hot-key,handover,crash"
    )]
    pub(crate) workload: Vec<WorkloadKind>,

    /// The number of concurrent tasks.
    #[arg(long, value_name = "N", default_value_t = 8)]
    #[arg(value_parser = clap::value_parser!(u16).range(2..=64))]
    pub(crate) tasks: u16,

    /// How long each workload runs on each lock service, over all rounds.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration, default_value = "3s")]
    pub(crate) duration: Duration,

    /// Inject the built-in faults, which affect only lockkit's own processes and connections.
    #[arg(long, group = "any_fault")]
    pub(crate) faults: bool,

    /// Run a shell command as a fault, such as a failover. Can be repeated.
    #[arg(long, value_name = "NAME=COMMAND", group = "any_fault")]
    pub(crate) fault: Vec<String>,

    /// The TTL of the lock during faults, or the backend's minimum if that is longer. A failover
    /// that takes longer than the TTL hides an overlap, so use your application's TTL to test one
    /// [default: 3s, or for --fault the URL's `ttl`].
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    #[arg(requires = "any_fault")]
    pub(crate) fault_ttl: Option<Duration>,

    /// The time limit of each --fault command.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration, default_value = "60s")]
    #[arg(requires = "any_fault")]
    pub(crate) fault_timeout: Duration,

    /// Write the report as JSON, in the format described in `docs/reference/compare.md`.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Write the report as Markdown, for a comment on a pull request.
    #[arg(long, value_name = "FILE")]
    pub(crate) markdown: Option<PathBuf>,

    /// Write the report as one HTML page with charts.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,

    /// Compare with the JSON of an earlier run.
    #[arg(long, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,

    /// The maximum allowed increase in cost over the baseline.
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent, default_value = "25%")]
    pub(crate) max_regression: f64,

    /// Fail if a service's rate is more than this many times lower than in the baseline.
    ///
    /// Unlike the cost, the rate shows a slower store, but it also depends on the machine. A factor
    /// above 3 is always reported.
    #[arg(long, value_name = "FACTOR", value_parser = parse_factor)]
    pub(crate) max_slowdown: Option<f64>,

    /// Fail if a service of the baseline is missing, or if faults were not tested.
    ///
    /// Each --fault must be tested. --faults must test a process fault, and a network fault unless
    /// the store is a local file.
    #[arg(long)]
    pub(crate) strict: bool,

    /// A lock service, like a positional URL. Can be repeated.
    #[arg(long = "url", value_name = "URL", group = "services")]
    pub(crate) url_flags: Vec<String>,

    /// Use the URL and requirements of this named lock in the configuration file. Can be repeated.
    ///
    /// Reports and baselines use the lock's name. They list the positional URLs first, then each
    /// --url, then each --lock.
    #[arg(long = "lock", value_name = "NAME", group = "services")]
    pub(crate) locks: Vec<String>,

    /// The configuration file, with a `[lock.NAME]` table for each lock [default: $LOCKKIT_CONFIG,
    /// or lockkit.toml].
    #[arg(long, value_name = "FILE", requires = "locks")]
    pub(crate) config: Option<PathBuf>,

    /// Read LOCKKIT_REQUIRE and the environment variables for --lock from a file of NAME=value
    /// lines. The process environment takes precedence.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) requirements: Requirements,

    /// The lock services, for example `sqlite:/tmp/locks.db` or `redis://localhost`. `NAME=URL`
    /// sets the name used in reports and baselines. The URLs, including passwords, are visible in
    /// the process list.
    #[arg(value_name = "URL", group = "services")]
    pub(crate) urls: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WorkloadKind {
    /// Acquire and release, with a separate key for each task.
    Uncontended,
    /// Acquire and release one key, with a separate client for each task.
    Contended,
    /// Like `contended`, but each client holds the key for 5 ms. Shows whether clients starve.
    HotKey,
    /// Requests for one key arrive faster than it can be granted, and give up after 1 s. Shows
    /// whether grants continue. Runs only if selected.
    FlashSale,
    /// The time from a release until a waiter acquires the lock.
    Handover,
    /// The time from killing a holder until a waiter acquires the lock.
    Crash,
}

pub(super) const MAX_FAULT_TTL: Duration = Duration::from_hours(1);

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parsers::nonzero_duration(text)?;
    if ttl <= MAX_FAULT_TTL { Ok(ttl) } else { Err("must be at most 1h".to_owned()) }
}

fn parse_factor(text: &str) -> Result<f64, String> {
    let factor = text.parse::<f64>().ok().filter(|factor| factor.is_finite() && *factor >= 1.0);
    factor.ok_or_else(|| "expected a number that is at least 1".to_owned())
}

/// Parses `25%` as 0.25.
fn parse_percent(text: &str) -> Result<f64, String> {
    // The `%` is required, because `0.25` could mean 25% or 0.25%.
    let number = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    number
        .filter(|number| number.is_finite() && *number >= 0.0)
        .map(|number| number / 100.0)
        .ok_or_else(|| "expected a percentage, such as 25%".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_percentages() {
        assert_eq!(parse_percent("25%"), Ok(0.25));
        assert_eq!(parse_percent("150 %"), Ok(1.5));
        for invalid in ["", "%", "-1%", "inf%", "0.2x", "0.25", "25"] {
            assert!(parse_percent(invalid).is_err(), "{invalid}");
        }
    }
}
