//! The arguments of `lockkit compare`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};

use crate::cli::commands::parsers;
use crate::cli::store::args::{HEADING as STORE, Requirements};

const FAULTS: &str = "Faults";
const REPORTS: &str = "Reports";
const BASELINE: &str = "Baseline";

const EXIT_CODES: &str = include_str!("exit_codes.txt").trim_ascii_end();
const DETAILS: &str = include_str!("details.txt");

/// Benchmark stores, inject faults and check for safety violations.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES, after_long_help = format!("{DETAILS}\n{EXIT_CODES}"))]
#[command(group = ArgGroup::new("any_fault").multiple(true))]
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

    /// How long each workload runs on each store, over all rounds.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration, default_value = "3s")]
    pub(crate) duration: Duration,

    /// Inject the built-in faults, which affect only lockkit's own processes and connections.
    #[arg(long, group = "any_fault")]
    #[arg(help_heading = FAULTS)]
    pub(crate) faults: bool,

    /// Run a shell command as a fault, such as a failover. Can be repeated.
    #[arg(long, value_name = "NAME=COMMAND", group = "any_fault")]
    #[arg(help_heading = FAULTS)]
    pub(crate) fault: Vec<String>,

    /// The TTL of the lock during faults [default: 3s, or for --fault the URL's `ttl`].
    ///
    /// It is at least the backend's minimum, and at most an hour. A failover that takes longer than
    /// the TTL hides an overlap, so use your application's TTL to test one. The grace period always
    /// comes from the URL.
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    #[arg(requires = "any_fault")]
    #[arg(help_heading = FAULTS)]
    pub(crate) fault_ttl: Option<Duration>,

    /// The time limit of each --fault command.
    ///
    /// At this time or on Ctrl-C, its process group receives SIGTERM, and SIGKILL 5 s later.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration, default_value = "60s")]
    #[arg(requires = "any_fault")]
    #[arg(help_heading = FAULTS)]
    pub(crate) fault_timeout: Duration,

    /// Write the report as JSON.
    #[arg(long, value_name = "FILE")]
    #[arg(help_heading = REPORTS)]
    pub(crate) json: Option<PathBuf>,

    /// Write the report as Markdown, for a comment on a pull request.
    #[arg(long, value_name = "FILE")]
    #[arg(help_heading = REPORTS)]
    pub(crate) markdown: Option<PathBuf>,

    /// Write the report as one HTML page with charts.
    #[arg(long, value_name = "FILE")]
    #[arg(help_heading = REPORTS)]
    pub(crate) html: Option<PathBuf>,

    /// Compare with the JSON of an earlier run.
    ///
    /// That run must have had the same --tasks, and its file can have up to 64 MiB.
    #[arg(long, value_name = "FILE")]
    #[arg(help_heading = BASELINE)]
    pub(crate) baseline: Option<PathBuf>,

    /// The maximum allowed increase in cost over the baseline.
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent, default_value = "25%")]
    #[arg(help_heading = BASELINE)]
    pub(crate) max_regression: f64,

    /// Fail if a store's rate is more than this many times lower than in the baseline.
    ///
    /// Unlike the cost, the rate shows a slower store, but it also depends on the machine. A factor
    /// above 3 is always reported.
    #[arg(long, value_name = "FACTOR", value_parser = parse_factor)]
    #[arg(help_heading = BASELINE)]
    pub(crate) max_slowdown: Option<f64>,

    /// Fail if a store of the baseline is missing, or if faults were not tested.
    ///
    /// Each --fault must be tested. --faults must test a process fault, and a network fault unless
    /// the store is a local file.
    #[arg(long)]
    #[arg(help_heading = BASELINE)]
    pub(crate) strict: bool,

    /// A store, like a positional URL. Can be repeated.
    #[arg(long = "url", value_name = "URL", group = "services")]
    #[arg(help_heading = STORE)]
    pub(crate) url_flags: Vec<String>,

    /// Use the URL and requirements of this named lock in the configuration file. Can be repeated.
    ///
    /// Reports and baselines use the lock's name. They list the positional URLs first, then each
    /// --url, then each --lock.
    #[arg(long = "lock", value_name = "NAME", group = "services")]
    #[arg(help_heading = STORE)]
    pub(crate) locks: Vec<String>,

    /// The configuration file, with a `[lock.NAME]` table for each lock [default: $LOCKKIT_CONFIG,
    /// or lockkit.toml].
    #[arg(long, value_name = "FILE", requires = "locks")]
    #[arg(help_heading = STORE)]
    pub(crate) config: Option<PathBuf>,

    /// Read LOCKKIT_REQUIRE and the environment variables for --lock from a file of NAME=value
    /// lines. The process environment takes precedence.
    #[arg(long, value_name = "FILE")]
    #[arg(help_heading = STORE)]
    pub(crate) env_file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) requirements: Requirements,

    /// The stores, for example `sqlite:/tmp/locks.db` or `redis://localhost`. `NAME=URL`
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
    /// Like `contended`, but each client holds the key for 5 ms. Shows whether clients starve. The
    /// timeout is half of --duration, but between 1 and 5 s.
    HotKey,
    /// 400 requests per second arrive for one key. Each gives up after 1 s, or holds the key for 5 ms.
    /// Shows whether grants continue. Runs only if selected.
    FlashSale,
    /// The time from a release until a waiter acquires the lock.
    Handover,
    /// The time from killing a holder until a waiter acquires the lock, for three holders.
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
