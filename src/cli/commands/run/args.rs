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
use crate::cli::commands::schedule::{JOBS, ScheduleArgs};
use crate::cli::output::exit::{self, Exit};
use crate::cli::output::stderr;
use crate::cli::store::args::StoreArgs;
use crate::cli::store::key_template::{self, TemplateContext};
use crate::cli::store::misplaced;

const LOCK: &str = "Lock";
const WAITING: &str = "Waiting";
const LIMITS: &str = "Time limits";

const EXIT_CODES: &str = include_str!("exit_codes.txt").trim_ascii_end();
const DETAILS: &str = include_str!("details.txt");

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
#[command(after_help = EXIT_CODES, after_long_help = format!("{DETAILS}\n{EXIT_CODES}"))]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Build the key from a template, for example `backup:{host}:{date}`.
    ///
    /// Placeholders: {host} is the host name, {date} and {hour} the date and hour in UTC, {command}
    /// the command's file name, {user} the user ID, and {env:NAME} an environment variable. Write
    /// {{ and }} for literal braces. {date} and {hour} cannot be used for a job. An empty or unset
    /// placeholder is an error, because machines could otherwise share a key by accident.
    ///
    /// This flag also takes a key that starts with `-`, as in --key=-42.
    #[arg(long = "key", value_name = "TEMPLATE", conflicts_with = "key")]
    #[arg(help_heading = LOCK)]
    pub(crate) template: Option<String>,

    /// Lock one free key of these, up to 1024. The command gets it as LOCKKIT_KEY.
    #[arg(long, value_name = "KEY", num_args = 1..)]
    #[arg(conflicts_with_all = ["key", "template", "once_per", "schedule", "shared", "permits"])]
    #[arg(help_heading = LOCK)]
    pub(crate) any: Vec<String>,

    /// Acquire a shared (read) lock, which other --shared holders can hold at the same time.
    #[arg(long, short, conflicts_with_all = ["permits", "schedule"])]
    #[arg(help_heading = LOCK)]
    pub(crate) shared: bool,

    /// Acquire one of N semaphore permits. Waits while the key is held with another N.
    #[arg(long, value_name = "N", value_parser = parsers::positive_integer)]
    #[arg(conflicts_with = "schedule")]
    #[arg(help_heading = LOCK)]
    pub(crate) permits: Option<NonZeroU32>,

    /// The description of this holder that `lockkit inspect` shows [default: `lockkit run, process
    /// PID on HOST`].
    #[arg(long, value_name = "TEXT")]
    #[arg(help_heading = LOCK)]
    pub(crate) label: Option<String>,

    /// How long to wait for the key [default: no limit, or the URL's `timeout`; for a job, see
    /// `lockkit help run`].
    ///
    /// As in flock, a number without a unit means seconds: 10, 0.5.
    #[arg(long, short, value_name = "DURATION", conflicts_with = "no_wait")]
    #[arg(value_parser = parsers::seconds_or_duration)]
    #[arg(help_heading = WAITING)]
    pub(crate) wait: Option<Duration>,

    /// Exit with 75 immediately if the key is already held.
    #[arg(long, short)]
    #[arg(help_heading = WAITING)]
    pub(crate) no_wait: bool,

    /// The action to take if the key is already held.
    ///
    /// `fail` and `skip` apply immediately, or after the timeout if --wait is given. For a job,
    /// `skip` first checks that a run elsewhere is alive.
    #[arg(long, value_name = "ACTION", value_enum, conflicts_with = "no_wait")]
    #[arg(help_heading = WAITING)]
    pub(crate) on_busy: Option<OnBusy>,

    /// The exit code to use if the key is already held.
    ///
    /// flock exits with 1 in that case, so a script that was written for it needs `-E 1`.
    #[arg(long, short = 'E', value_name = "N", default_value_t = exit::BUSY)]
    #[arg(help_heading = WAITING)]
    pub(crate) conflict_exit_code: u8,

    /// While waiting, print the current holder on stderr at this interval [default: once after 1s,
    /// and only on a terminal or with --verbose].
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    #[arg(help_heading = WAITING)]
    pub(crate) heartbeat: Option<Duration>,

    #[command(flatten)]
    pub(crate) calendar: ScheduleArgs,

    /// Skip an occurrence of --schedule that is older than this [default: no limit].
    #[arg(long, value_name = "DURATION", requires = "schedule")]
    #[arg(value_parser = parsers::nonzero_duration, conflicts_with = "once_per")]
    #[arg(help_heading = JOBS)]
    pub(crate) max_delay: Option<Duration>,

    /// Run the command only if it has not yet succeeded in the current period of this length.
    ///
    /// The success is recorded in the store. Periods are counted from the job's first
    /// attempt, and each opens a tenth of a period early to allow for clock skew.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    #[arg(conflicts_with_all = ["min_hold", "release_on_failure", "shared", "permits"])]
    #[arg(conflicts_with = "schedule")]
    #[arg(help_heading = JOBS)]
    pub(crate) once_per: Option<Duration>,

    /// The time after which a crashed holder's lock expires [default: 30s, or the URL's `ttl`].
    ///
    /// This does not limit the command's run time, because the lock is renewed while it runs.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    #[arg(help_heading = LIMITS)]
    pub(crate) ttl: Option<Duration>,

    /// Stop the command after this long, and exit with 76 [default: no limit].
    ///
    /// The command receives SIGTERM at this time, and SIGKILL after --grace. lockkit releases the
    /// lock once the command and its descendants have exited.
    #[arg(long, value_name = "DURATION", value_parser = parsers::nonzero_duration)]
    #[arg(help_heading = LIMITS)]
    pub(crate) max_hold: Option<Duration>,

    /// The time between SIGTERM and SIGKILL [default: TTL/6, at most TTL/3].
    ///
    /// It applies when the lease is about to expire, --max-hold is reached or descendants outlive an
    /// interrupted command. In the first case, it is shortened to fit into TTL/3 (TTL/6 on ZooKeeper)
    /// together with the URL's `stop_margin`. lockkit warns about that if you have set either.
    #[arg(long, value_name = "DURATION", value_parser = parsers::duration)]
    #[arg(help_heading = LIMITS)]
    pub(crate) grace: Option<Duration>,

    /// Keep the lock for at least this long, even if the command exits earlier [default: 0s].
    ///
    /// A process that is still waiting when that time ends runs the command again. With --on-busy
    /// skip, a short command runs only once when several machines start it at about the same time.
    ///
    /// The store keeps the lock after lockkit exits. If the lock
    /// is tied to a session or connection, lockkit keeps running instead. For scheduled jobs,
    /// prefer --schedule or --once-per.
    #[arg(long, value_name = "DURATION", value_parser = parsers::duration)]
    #[arg(conflicts_with = "schedule")]
    #[arg(help_heading = LIMITS)]
    pub(crate) min_hold: Option<Duration>,

    /// Ignore --min-hold if the command fails or is interrupted, so that a retry can run at once.
    #[arg(long, requires = "min_hold", conflicts_with = "schedule")]
    #[arg(help_heading = LIMITS)]
    pub(crate) release_on_failure: bool,

    /// Report each step on stderr, including why the command was skipped.
    #[arg(long)]
    pub(crate) verbose: bool,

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
