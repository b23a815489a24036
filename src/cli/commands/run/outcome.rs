//! Derives the exit code and message from how the command and the lock ended.

use std::process::ExitStatus;

use crate::Error;
use humantime::format_duration;

use super::args::RunArgs;
use super::hold::ExitCause;
use crate::cli::output::exit::{self, Exit};
use crate::cli::output::stderr;
use crate::cli::process::child;

/// How the command ended.
#[derive(Debug)]
pub(super) enum Ending {
    NotStarted(Exit),
    /// The status is `None` if the command has not exited despite SIGKILL.
    Ran(ExitCause, Option<ExitStatus>),
}

impl Ending {
    /// Whether the command completed its work. One that was told to terminate has not, even if it
    /// handled the signal and exited with 0.
    pub(super) fn is_success(&self) -> bool {
        matches!(self, Self::Ran(ExitCause::Finished, Some(status)) if status.success())
    }

    /// Whether lockkit stopped the command because its time under the lock had ended.
    pub(super) fn was_cancelled(&self) -> bool {
        matches!(self, Self::Ran(ExitCause::LockLost(_) | ExitCause::MaxHold(_), _))
    }

    /// The exit status, unless recording the success or releasing the lock fails.
    pub(super) fn exit(&self, args: &RunArgs) -> Exit {
        let (cause, status) = match self {
            Self::Ran(cause, status) => (cause, *status),
            Self::NotStarted(exit) => return exit.clone(),
        };
        let code = status.map_or(exit::INTERNAL, child::exit_code);
        let description = child::describe(status);
        match cause {
            ExitCause::LockLost(reason) => {
                Exit::new(exit::LOST, format!("{reason}; {description}"))
            }
            ExitCause::MaxHold(limit) => {
                let limit = format_duration(*limit);
                Exit::new(exit::LOST, format!("--max-hold {limit} was reached; {description}"))
            }
            // A scheduler retries the job only after a non-zero exit code.
            ExitCause::Interrupted(signal) if code == 0 && args.is_job() => {
                Exit::signal(*signal, "running the job, so no success was recorded")
            }
            ExitCause::Interrupted(_) | ExitCause::Finished => Exit::silent(code),
        }
    }
}

/// The exit status, and whether the lock was lost and therefore needs no clean-up.
pub(super) struct Outcome {
    pub(super) exit: Exit,
    pub(super) lost: bool,
}

impl Outcome {
    /// Combines `exit` with the result of the release. A lost lock takes precedence.
    pub(super) fn new(ending: &Ending, exit: Exit, release: Result<(), Error>) -> Self {
        match (ending, release) {
            (Ending::Ran(ExitCause::LockLost(_), _), _) => Self { exit, lost: true },
            (Ending::Ran(_, status), Err(Error::Lost(lost))) => {
                let reason = match exit.reason {
                    // If the success could not be recorded, keep the message that reports this.
                    Some(reason) if ending.is_success() => reason,
                    _ => format!("{lost}; {}", child::describe(*status)),
                };
                Self { exit: Exit::new(exit::LOST, reason), lost: true }
            }
            (_, Err(Error::Lost(_))) => Self { exit, lost: true },
            (_, Err(error)) => {
                stderr::print(format_args!(
                    "the release was not acknowledged, so the key may stay locked for up to its \
                     TTL, and a `--min-hold` may end early: {error}"
                ));
                Self { exit, lost: false }
            }
            (_, Ok(())) => Self { exit, lost: false },
        }
    }
}
