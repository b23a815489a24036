//! Command-line arguments of the example and of its child processes.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

/// Sells a shared inventory from several processes, with and without a lock.
#[derive(Debug, Parser)]
#[command(name = "oversell")]
struct Cli {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    role: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs one seller process.
    #[command(hide = true)]
    Instance(InstanceArgs),
}

/// User-facing options.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of seller processes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=16))]
    pub(crate) instances: u32,
    /// Number of worker tasks per process.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) workers: u32,
    /// Initial number of items in stock.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) stock: u32,
    /// Lock backend URL for the lockkit rounds [default: a temporary SQLite file].
    #[arg(long, hide_env_values = true)]
    pub(crate) url: Option<String>,
    /// Print the result as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The arguments that the parent passes to a seller process.
#[derive(Debug, Clone, Args)]
pub(crate) struct InstanceArgs {
    #[arg(long)]
    pub(crate) inventory: PathBuf,
    #[arg(long)]
    pub(crate) round: String,
    #[arg(long)]
    pub(crate) instance: u32,
    #[arg(long)]
    pub(crate) workers: u32,
    #[arg(long)]
    pub(crate) key: String,
    /// Lock TTL, in milliseconds.
    #[arg(long, value_parser = parse_millis)]
    pub(crate) ttl: Duration,
    /// Simulated processing time between reading and writing the stock, in milliseconds.
    #[arg(long, value_parser = parse_millis)]
    pub(crate) think_time: Duration,
    /// Lock backend URL. Passed in the environment because other users can read command lines.
    #[arg(long, env = LOCK_URL, hide_env_values = true)]
    pub(crate) lock: Option<String>,
    /// Reject writes with a stale fencing token.
    #[arg(long)]
    pub(crate) fenced: bool,
    /// Pause the first sale between its read and its write, until the parent resumes it.
    #[arg(long)]
    pub(crate) pausing: bool,
}

/// The environment variable that passes the lock URL to a seller process.
pub(crate) const LOCK_URL: &str = "OVERSELL_LOCK_URL";

/// Whether this process coordinates the rounds or sells.
pub(crate) enum Role {
    Parent(Options),
    Instance(InstanceArgs),
}

pub(crate) fn parse() -> Role {
    match Cli::parse() {
        Cli { role: Some(Command::Instance(config)), .. } => Role::Instance(config),
        Cli { options, role: None } => Role::Parent(options),
    }
}

fn parse_millis(text: &str) -> Result<Duration, std::num::ParseIntError> {
    text.parse().map(Duration::from_millis)
}
