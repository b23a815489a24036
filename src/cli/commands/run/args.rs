//! The arguments of `lockkit run`.

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::io::IsTerminal;
use std::num::NonZeroU32;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::{Error, Key, Schedule};
use clap::{Args, ValueEnum};

use crate::cli::commands::parsers;
use crate::cli::commands::schedule::ScheduleArgs;
use crate::cli::output::exit::{self, Exit};
use crate::cli::output::stderr;
use crate::cli::store::args::StoreArgs;
use crate::cli::store::key_template::{self, TemplateContext};
use crate::cli::store::misplaced;

const EXIT_CODES: &str = "\
Exit codes:
  the command's exit code, 128+n if signal n terminated it, or:
    0  skipped: see --schedule, --once-per and --on-busy
   64  usage or configuration error
   69  the lock service is unavailable (connecting is retried for up to 5 s)
   70  internal or operating system error
   75  not acquired: the key is held (see --conflict-exit-code)
   76  the lock was lost while the command ran, or --max-hold was reached
   77  permission denied by the lock service or the file system
  126  the command is not executable
  127  the command was not found
  128+n  interrupted by signal n before the command started or, for a job,
         before a success was recorded";

const DETAILS: &str = "\
The command:
  The command's environment contains LOCKKIT_KEY, LOCKKIT_BACKEND and, if the
  backend supports it, LOCKKIT_FENCE: a fencing token that increases with each
  grant of the key. A resource that checks the token can reject writes from a
  stale holder.
  SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1 and SIGUSR2 are forwarded. The
  command can read from the terminal, and Ctrl-C also stops a calling script.
  Ctrl-Z does not suspend the command, because the lock would be lost.
  As PID 1 of a container, lockkit reaps orphaned processes.

The lock:
  lockkit renews the lock every TTL/3 and releases it when the command exits.
  After a normal exit, background processes continue without the lock. After a
  termination signal, the command's descendants are killed unless they exit
  within --grace, and only then is the lock released.
  If renewal fails, the command and its descendants receive SIGTERM, then SIGKILL
  after --grace, both before the lease expires. They receive SIGKILL immediately
  if lockkit detects a forced release or is killed, and before the lease expires
  if lockkit is suspended.
  These signals do not reach processes that switch to another user, so write
  `sudo lockkit run`, not `lockkit run ... sudo`. Except on Linux with /proc,
  they reach only the command's process group.

Scheduled jobs:
  lockkit run --schedule '0 2 * * *' --tz UTC nightly:report -- ./report.sh
  runs the latest occurrence on one machine, unless it has succeeded. The command
  gets its time as LOCKKIT_SCHEDULED_AT. A new schedule skips an occurrence that
  is more than 5 minutes old. Flags apply as they do with --once-per. A job
  succeeds if it exits with 0 while the lock is held, unless lockkit received
  SIGHUP, SIGINT, SIGQUIT or SIGTERM. Otherwise the next attempt runs it.
  A command that cannot start is a failed attempt.
  If the success cannot be recorded, lockkit exits with an error.
  `lockkit jobs` shows the last attempt, and `lockkit forget` deletes the record.

Durations are numbers with units: 500ms, 30s, 5m, 1h 30m.";

/// The action to take if the key is already held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnBusy {
    /// Wait for the lock (the default, except with --once-per).
    Wait,
    /// Exit with 75, like --no-wait.
    Fail,
    /// Exit with 0 without running the command. Prints a message only on a terminal or with
    /// --verbose.
    Skip,
}

/// Run a command while holding a lock.
#[derive(Debug, Args)]
#[command(override_usage = "lockkit run [OPTIONS] <KEY> -- <CMD>...\n       \
                            lockkit run [OPTIONS] --key <TEMPLATE> -- <CMD>...\n       \
                            lockkit run [OPTIONS] --any <KEY>... -- <CMD>...")]
#[command(after_help = EXIT_CODES, after_long_help = format!("{DETAILS}\n\n{EXIT_CODES}"))]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Run the command only if it has not yet succeeded in the current period of this length.
    ///
    /// The success is recorded in the lock service. Periods are counted from the job's first
    /// attempt, and each opens a tenth of a period early to allow for clock skew.
    ///
    /// If the job is already done, lockkit exits with 0. If it is running elsewhere, lockkit stays
    /// until that run renews its lock or ends, which takes about a TTL at most, and takes over if
    /// the run has crashed or fails. Otherwise it exits with 0. --wait sets that time instead. With
    /// --no-wait or --on-busy fail, a job that is running elsewhere gives the conflict exit code, as
    /// does any other holder of the key.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    #[arg(conflicts_with_all = ["min_hold", "release_on_failure", "shared", "permits"])]
    #[arg(conflicts_with = "schedule")]
    pub(crate) once_per: Option<Duration>,

    #[command(flatten)]
    pub(crate) calendar: ScheduleArgs,

    /// Skip an occurrence of --schedule that is older than this [default: no limit].
    #[arg(long, value_name = "DURATION", requires = "schedule")]
    #[arg(value_parser = parsers::nonzero_duration, conflicts_with = "once_per")]
    pub(crate) max_delay: Option<Duration>,

    /// The time after which a crashed holder's lock expires [default: 30s, or the URL's `ttl`].
    ///
    /// This does not limit the command's run time, because the lock is renewed while it runs.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    pub(crate) ttl: Option<Duration>,

    /// How long to wait for the key [default: no limit, or the URL's `timeout`; 0s with
    /// --once-per].
    ///
    /// As in flock, a number without a unit means seconds: 10, 0.5.
    #[arg(long, short, value_name = "DURATION", conflicts_with = "no_wait")]
    #[arg(value_parser = parsers::seconds_or_duration)]
    pub(crate) wait: Option<Duration>,

    /// Exit with 75 immediately if the key is already held.
    #[arg(long, short)]
    pub(crate) no_wait: bool,

    /// The action to take if the key is already held.
    ///
    /// `fail` and `skip` apply immediately, or after the timeout if --wait is given. For a job,
    /// `skip` first checks that a run elsewhere is alive.
    #[arg(long, value_name = "ACTION", value_enum, conflicts_with = "no_wait")]
    pub(crate) on_busy: Option<OnBusy>,

    /// While waiting, print the current holder on stderr at this interval [default: once after 1s,
    /// and only on a terminal or with --verbose].
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    pub(crate) heartbeat: Option<Duration>,

    /// Acquire a shared (read) lock, which other --shared holders can hold at the same time.
    #[arg(long, short, conflicts_with_all = ["permits", "schedule"])]
    pub(crate) shared: bool,

    /// Acquire one of N semaphore permits. Waits while the key is held with another N.
    #[arg(long, value_name = "N", value_parser = parsers::positive_integer)]
    #[arg(conflicts_with = "schedule")]
    pub(crate) permits: Option<NonZeroU32>,

    /// Keep the lock for at least this long, even if the command exits earlier [default: 0s].
    ///
    /// With --on-busy skip, this keeps a short job from running twice when several machines start
    /// it at about the same time. The lock service keeps the lock after lockkit exits. If the lock
    /// is tied to a session or connection, lockkit keeps running instead. For scheduled jobs,
    /// prefer --schedule or --once-per.
    #[arg(long, value_name = "DURATION", value_parser = parsers::duration)]
    #[arg(conflicts_with = "schedule")]
    pub(crate) min_hold: Option<Duration>,

    /// Ignore --min-hold if the command fails, cannot start or is interrupted by a signal, so that
    /// a retry can run at once.
    #[arg(long, requires = "min_hold", conflicts_with = "schedule")]
    pub(crate) release_on_failure: bool,

    /// Stop the command after this long, and exit with 76 [default: no limit].
    ///
    /// The command receives SIGTERM at this time, and SIGKILL after --grace. lockkit releases the
    /// lock once the command and its descendants have exited.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    pub(crate) max_hold: Option<Duration>,

    /// The time between SIGTERM and SIGKILL when the lease is about to expire, --max-hold is
    /// reached or descendants outlive an interrupted command [default: TTL/6, at most TTL/3].
    ///
    /// If the lease is about to expire, it is shortened to fit into TTL/3 (TTL/6 on ZooKeeper)
    /// together with the URL's `stop_margin`.
    #[arg(long, value_name = "DURATION", value_parser = parsers::duration)]
    pub(crate) grace: Option<Duration>,

    /// The exit code to use if the key is already held.
    #[arg(long, short = 'E', value_name = "N", default_value_t = exit::BUSY)]
    pub(crate) conflict_exit_code: u8,

    /// The description of this holder that `lockkit inspect` shows [default: `lockkit run, process
    /// PID on HOST`].
    #[arg(long, value_name = "TEXT")]
    pub(crate) label: Option<String>,

    /// Report each step on stderr, including why the command was skipped.
    #[arg(long)]
    pub(crate) verbose: bool,

    /// Build the key from a template, for example `backup:{host}:{date}`.
    ///
    /// Placeholders: {host} is the host name, {date} and {hour} the date and hour in UTC, {command}
    /// the command's file name, {user} the user ID, and {env:NAME} an environment variable. Write
    /// {{ and }} for literal braces. {date} and {hour} cannot be used for a job.
    #[arg(long = "key", value_name = "TEMPLATE", conflicts_with = "key")]
    pub(crate) template: Option<String>,

    /// Lock one free key of these, up to 1024. The command gets it as LOCKKIT_KEY.
    #[arg(long, value_name = "KEY", num_args = 1..)]
    #[arg(conflicts_with_all = ["key", "template", "once_per", "schedule", "shared", "permits"])]
    pub(crate) any: Vec<String>,

    /// The key to lock: 1 to 512 bytes of UTF-8, by convention `domain:lock:id`.
    #[arg(required_unless_present_any = ["template", "any"])]
    pub(crate) key: Option<String>,

    /// The command and its arguments, after `--`.
    #[arg(last = true, required = true, num_args = 1.., value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl RunArgs {
    /// Returns the literal key, the expanded `--key` template, or the first key of `--any`.
    pub(crate) fn key(&self) -> Result<Key, Exit> {
        let name = match (&self.template, &self.key) {
            (Some(template), _) => {
                let command = Path::new(self.command.first().map_or(OsStr::new(""), |arg| arg));
                let now = (!self.is_job()).then(SystemTime::now);
                key_template::expand(template, &TemplateContext { command, now })?
            }
            (None, name) => name.as_ref().or(self.any.first()).cloned().unwrap_or_default(),
        };
        misplaced::key(&name)
    }

    /// Whether a success is recorded.
    pub(crate) fn is_job(&self) -> bool {
        self.once_per.is_some() || self.calendar.schedule.is_some()
    }

    pub(crate) fn acquire_failed(&self, error: &Error) -> Exit {
        if !error.is_busy() || self.on_busy != Some(OnBusy::Skip) {
            return Exit::not_acquired(error, self.conflict_exit_code);
        }
        self.skipped(error)
    }

    pub(crate) fn schedule(&self) -> Result<Option<Schedule>, Exit> {
        Ok(self.calendar.parse()?.map(|schedule| match self.max_delay {
            Some(max_delay) => schedule.max_delay(max_delay),
            None => schedule,
        }))
    }

    /// The wait timeout, or `None` if no flag sets one.
    pub(crate) fn wait_timeout(&self) -> Option<Duration> {
        let immediate = self.fails_if_busy() || self.on_busy == Some(OnBusy::Skip);
        self.wait.or(immediate.then_some(Duration::ZERO))
    }

    /// Whether a flag explicitly requests the conflict exit code for a held key.
    pub(crate) fn fails_if_busy(&self) -> bool {
        self.no_wait || self.on_busy == Some(OnBusy::Fail)
    }

    /// Whether to report waiting and skipping. Not by default, because cron emails any output.
    pub(crate) fn shows_status(&self) -> bool {
        self.verbose || std::io::stderr().is_terminal()
    }

    /// The exit status if the command does not need to run.
    pub(crate) fn skipped(&self, reason: impl Display) -> Exit {
        Exit { code: 0, reason: self.shows_status().then(|| format!("skipped: {reason}")) }
    }

    /// Prints `message` if `--verbose` is set.
    pub(crate) fn log(&self, message: impl Display) {
        if self.verbose {
            stderr::print(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Capability;
    use std::time::Duration;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    enum Cli {
        Run(RunArgs),
    }

    fn run(args: &str) -> Result<RunArgs, clap::Error> {
        let args = std::iter::once("lockkit").chain(args.split_whitespace());
        Cli::try_parse_from(args).map(|Cli::Run(run)| run)
    }

    #[test]
    fn everything_after_the_dashes_is_the_command() {
        let run = run("run --ttl 10s k -- cmd --ttl 5s -- x").unwrap();
        assert_eq!(run.ttl, Some(Duration::from_secs(10)));
        assert_eq!(run.command, ["cmd", "--ttl", "5s", "--", "x"]);
    }

    #[test]
    fn on_busy_determines_the_wait_timeout() {
        let wait_timeout =
            |flags: &str| run(&format!("run {flags} k -- cmd")).unwrap().wait_timeout();
        assert_eq!(wait_timeout(""), None);
        assert_eq!(wait_timeout("--on-busy wait"), None);
        for flags in ["--no-wait", "--on-busy fail", "--on-busy skip"] {
            assert_eq!(wait_timeout(flags), Some(Duration::ZERO), "{flags}");
        }
        assert_eq!(wait_timeout("--on-busy skip --wait 3s"), Some(Duration::from_secs(3)));
    }

    #[test]
    fn the_short_flags_match_flock() {
        let args = run("run -sn -E 9 k -- cmd").unwrap();
        assert_eq!((args.shared, args.no_wait, args.conflict_exit_code), (true, true, 9));
        for (text, millis) in
            [("0", 0), ("10", 10_000), ("1.5", 1500), (".25", 250), ("2m", 120_000)]
        {
            let wait = run(&format!("run -w {text} k -- cmd")).unwrap().wait;
            assert_eq!(wait, Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["-1", "nan", "inf", ".", "1.2.3", &"9".repeat(30)] {
            assert!(run(&format!("run -w={text} k -- cmd")).is_err(), "{text}");
        }
    }

    #[test]
    fn only_the_key_flag_expands_placeholders() {
        let key = |args: &str| run(args).unwrap().key().unwrap().to_string();
        assert_eq!(key("run {command} -- a/cmd"), "{command}");
        assert_eq!(key("run --key {command} -- a/cmd"), "cmd");
    }

    #[test]
    fn requirements_accumulate() {
        let run = run("run --require cp,strictly-fenced --require fair k -- cmd").unwrap();
        let expected = [Capability::Cp, Capability::StrictlyFenced, Capability::Fair];
        assert_eq!(run.store.requirements.require, expected);
    }

    #[test]
    fn invalid_and_conflicting_arguments_are_rejected() {
        for args in [
            "run k",
            "run k --",
            "run -- cmd",
            "run k cmd",
            "run --wait 5s --no-wait k -- cmd",
            "run --on-busy skip --no-wait k -- cmd",
            "run --on-busy dance k -- cmd",
            "run --require cp,nice k -- cmd",
            "run --key x k -- cmd",
            "run --key x",
            "run --shared --permits 2 k -- cmd",
            "run --permits 0 k -- cmd",
            "run --once-per 0s k -- cmd",
            "run --once-per 1h --min-hold 1m k -- cmd",
            "run --once-per 1h --release-on-failure k -- cmd",
            "run --once-per 1h --shared k -- cmd",
            "run --once-per 1h --permits 2 k -- cmd",
            "run --schedule @daily k -- cmd",
            "run --tz UTC k -- cmd",
            "run --max-delay 1h k -- cmd",
            "run --schedule @daily --tz UTC --once-per 1d k -- cmd",
            "run --schedule @daily --tz UTC --min-hold 1m k -- cmd",
            "run --schedule @daily --tz UTC --shared k -- cmd",
            "run --release-on-failure k -- cmd",
            "run --max-hold 0s k -- cmd",
            "run --ttl 0s k -- cmd",
            "run --ttl 5 k -- cmd",
            "run --conflict-exit-code 256 k -- cmd",
        ] {
            assert!(run(args).is_err(), "{args}");
        }
    }
}
