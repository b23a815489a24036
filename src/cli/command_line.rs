//! Defines and parses the command line.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use lockkit_core::url::{months_warning, redact_input};

use crate::cli::commands::compare::args::CompareArgs;
use crate::cli::commands::doctor::args::DoctorArgs;
use crate::cli::commands::forget::args::ForgetArgs;
use crate::cli::commands::generate::args::{CompletionsArgs, ManArgs, SchemaArgs};
use crate::cli::commands::inspect::args::InspectArgs;
use crate::cli::commands::jobs::args::JobsArgs;
use crate::cli::commands::list::args::ListArgs;
use crate::cli::commands::migrate::args::MigrateArgs;
use crate::cli::commands::release::args::ReleaseArgs;
use crate::cli::commands::run::args::RunArgs;
use crate::cli::commands::watch::args::WatchArgs;
use crate::cli::output::exit::{self, Exit};
use crate::cli::output::{stderr, warnings};
use crate::cli::process::exec_shim;

const DETAILS: &str = "\
Example, which lets one machine at a time run a backup:
  lockkit run --url redis://localhost backup:lock:db -- ./backup.sh

Processes share locks only if they select the same store, with one of:
  --url URL, --url-file FILE     a URL, such as postgres://app@db/shop
  LOCKKIT_URL, LOCKKIT_URL_FILE  the same, from the environment
  --lock NAME                    a named lock in lockkit.toml
  --local                        a SQLite file for one user on this machine

`lockkit help COMMAND` describes a command's options, output and exit codes.";

/// Distributed locks on the command line.
#[derive(Debug, Parser)]
#[command(name = "lockkit", version, after_help = DETAILS)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
pub(crate) enum Command {
    Run(RunArgs),
    Inspect(InspectArgs),
    List(ListArgs),
    Watch(WatchArgs),
    Release(ReleaseArgs),
    Jobs(JobsArgs),
    Forget(ForgetArgs),
    Doctor(DoctorArgs),
    Migrate(MigrateArgs),
    Compare(CompareArgs),
    Schema(SchemaArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
}

/// The command-line definition, from which completions and manual pages are generated.
pub(crate) fn definition() -> clap::Command {
    Cli::command()
}

/// Parses the command line, and prints the help or version if requested.
pub(crate) fn parse() -> Result<Command, Exit> {
    let mut definition = definition();
    let parsed = definition.try_get_matches_from_mut(std::env::args_os()).and_then(|matches| {
        warn_about_months(&definition, &matches);
        Cli::from_arg_matches(&matches)
    });
    match parsed {
        Ok(cli) => Ok(cli.command),
        Err(error) if !error.use_stderr() => {
            let _ = error.print();
            Err(Exit::silent(0))
        }
        Err(error) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            Err(Exit::silent(exit::USAGE))
        }
        Err(mut error) => {
            // clap suggests passing an unknown flag as a value, but it is more likely a typo than a
            // key. The suggestion also quotes the argument without redaction.
            error.remove(ContextKind::Suggested);
            redact_context(&mut error);

            let text = error.render().to_string();
            stderr::print_lines(text.trim_end().trim_start_matches("error: "));
            Err(Exit::silent(exit::USAGE))
        }
    }
}

/// Warns about each `DURATION` flag that uses the unit `M`.
fn warn_about_months(definition: &clap::Command, matches: &ArgMatches) {
    let Some((name, matches)) = matches.subcommand() else { return };
    let args = definition.find_subcommand(name).into_iter().flat_map(clap::Command::get_arguments);
    for arg in args.filter(|arg| arg.get_value_names().is_some_and(|names| names == ["DURATION"])) {
        let flag = format!("--{}", arg.get_long().unwrap_or_default());
        for value in matches.get_raw(arg.get_id().as_str()).into_iter().flatten() {
            if let Some(warning) = months_warning(&flag, &value.to_string_lossy()) {
                warnings::print_once(warning.into());
            }
        }
    }
}

/// Redacts misplaced URLs and `NAME=value` arguments in an error, as they may contain passwords.
fn redact_context(error: &mut clap::Error) {
    // Each of these can be the user's text. The rest of an error comes from the definition.
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue]
    {
        let Some(ContextValue::String(input)) = error.get(kind) else { continue };
        let safe = match exec_shim::assigned_variable(input) {
            Some(name) => format!("{name}=…"),
            None => redact_input(input).into_owned(),
        };
        error.insert(kind, ContextValue::String(safe));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn misplaced_secrets_are_redacted() {
        for (line, quoted) in [
            ("redis://u:s3cret@h", "'redis:…'"),
            ("inspect k redis://u:s3cret@h", "'redis:…'"),
            ("inspect --ulr=redis://:s3cret@h k", "'--ulr'"),
            ("run -wredis://:s3cret@h k -- true", "'redis:…'"),
            ("compare --workload redlock://u:s3cret@a,b,c", "'redlock:…'"),
            ("inspect k PW=s3cret", "'PW=…'"),
            ("inspect k order:lock:7", "'order:lock:7'"),
        ] {
            let args = std::iter::once("lockkit").chain(line.split(' '));
            let mut error = definition().try_get_matches_from(args).unwrap_err();
            redact_context(&mut error);
            let text = error.render().to_string();
            assert!(text.contains(quoted) && !text.contains("s3cret"), "{line}: {text}");
        }
    }
}
