//! Lets the command use the controlling terminal.
//!
//! Where its descendants can be found without a process group, the command stays in lockkit's group,
//! as it does under flock(1). It then shares the terminal and Ctrl-C with the calling script.
//!
//! Elsewhere it leads a separate group, which the kernel suspends (SIGTTIN, SIGTTOU) when it reads
//! the terminal or changes its modes. lockkit moves that group to the foreground only then. Until
//! that point, other members of a pipeline keep the terminal and receive Ctrl-C.
//!
//! The command also leads a separate group if there is no terminal, or if lockkit has inherited a
//! child process. Nested locks pass the terminal on to the innermost command.
//!
//! After Ctrl-Z, lockkit resumes a running command, but a calling script stays suspended until
//! `fg`. A command that reads the terminal from the background is suspended until `fg`, and keeps
//! the lock.

use std::fs::File;
use std::io::{IsTerminal, stdin, stdout};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, test_kill_process_group};
use rustix::termios::{
    Action, OptionalActions, Termios, tcflow, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp,
};
use tokio::time::{Instant, sleep_until};

use super::child::Child;
use super::descendants::Scope;
use super::{orphans, procfs};
use crate::cli::output::stderr::{self, with_sigttou_blocked};

/// The time from Ctrl-Z until the command is resumed, and between checks for `fg`. An editor must
/// first have suspended itself, and a shell whose script was suspended must have taken the terminal.
const RESUME_DELAY: Duration = Duration::from_millis(250);

/// The controlling terminal, if there is one.
#[derive(Debug)]
pub(crate) struct Terminal {
    tty: Option<OwnedFd>,
    shares_group: bool,
    /// The modes from before the command used the terminal in the foreground.
    saved_modes: Option<Termios>,
    /// The separate group that lockkit has moved to the foreground.
    handed_to: Option<Pid>,
    suspension: Option<(Suspension, Instant)>,
}

/// Why the command is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Suspension {
    CtrlZ,
    /// It used the terminal from the background, in this separate group or else in lockkit's.
    Background(Option<Pid>),
}

impl Terminal {
    pub(crate) fn open() -> Self {
        let tty = File::options().read(true).write(true).open("/dev/tty").map(OwnedFd::from);
        // A container may lack `/dev/tty`.
        let tty = tty.ok().or_else(|| {
            tcgetpgrp(stdin()).ok()?;
            stdin().as_fd().try_clone_to_owned().ok()
        });
        // If the supervisor dies, only a group tells the command's descendants from inherited children.
        let shares_group = tty.is_some() && procfs::is_available() && !orphans::has_children();
        let mut terminal =
            Self { tty, shares_group, saved_modes: None, handed_to: None, suspension: None };
        // In a pipeline or a script's background job, the modes may belong to another program.
        let interactive = stdin().is_terminal() && stdout().is_terminal();
        if terminal.shares_group() && interactive && terminal.foreground() == own_group() {
            terminal.save_modes();
        }
        terminal
    }

    /// Whether the command stays in lockkit's process group.
    pub(crate) fn shares_group(&self) -> bool {
        self.shares_group
    }

    /// Handles a job control signal that lockkit received, probably along with its whole group.
    pub(crate) fn on_signal(&mut self, signal: Signal, child: &Child) {
        if signal == Signal::TSTP {
            self.refuse_suspension();
        } else {
            self.request_foreground(None, child);
        }
    }

    /// Handles the suspension of the command by `signal`.
    pub(crate) fn on_stopped(&mut self, signal: i32, child: &Child) {
        let is = |candidate: Signal| signal == candidate.as_raw();
        if is(Signal::TTIN) || is(Signal::TTOU) {
            if let Some(group) = child.pid().filter(|pid| test_kill_process_group(*pid).is_ok()) {
                self.request_foreground(Some(group), child);
            }
        // Some editors suspend themselves with SIGSTOP to return to the shell.
        } else if self.handed_to.is_some() || (is(Signal::TSTP) && self.shares_group()) {
            self.refuse_suspension();
        }
    }

    /// Waits until [`resume`](Self::resume) is due. Cancel-safe.
    pub(crate) async fn resume_due(&self) {
        match self.suspension {
            Some((_, time)) => sleep_until(time).await,
            None => std::future::pending().await,
        }
    }

    /// Resumes the command, unless it needs the terminal and lockkit is in the background.
    pub(crate) fn resume(&mut self, child: &Child) {
        match self.suspension.take() {
            Some((Suspension::Background(group), _)) if !self.move_to_foreground(group) => {
                self.suspend(Suspension::Background(group));
            }
            _ => child.signal(Signal::CONT, Scope::Group),
        }
    }

    /// Returns lockkit to the foreground after the command has exited. If a signal `killed` the
    /// command, also restores the terminal modes, which the command could not do.
    pub(crate) fn restore(self, killed: bool) {
        let (Some(tty), Some(modes)) = (&self.tty, &self.saved_modes) else { return };
        let (Some(foreground), Some(own_group)) = (self.foreground(), own_group()) else { return };
        // An interactive shell that was killed leaves an empty group in the foreground.
        let abandoned = test_kill_process_group(foreground) == Err(Errno::SRCH);
        if foreground == own_group || Some(foreground) == self.handed_to || abandoned {
            with_sigttou_blocked(|| {
                let _ = tcsetpgrp(tty, own_group);
                if killed {
                    let _ = tcsetattr(tty, OptionalActions::Now, modes);
                }
            });
        }
    }

    fn suspend(&mut self, reason: Suspension) {
        self.suspension = Some((reason, Instant::now() + RESUME_DELAY));
    }

    fn refuse_suspension(&mut self) {
        if self.suspension.is_none() {
            print_suspend_refusal();
            self.suspend(Suspension::CtrlZ);
        }
    }

    fn request_foreground(&mut self, group: Option<Pid>, child: &Child) {
        let reported = matches!(self.suspension, Some((Suspension::Background(_), _)));
        let nested = std::env::var_os("LOCKKIT_KEY").is_some();
        if let Some(tty) = &self.tty
            && nested
            && !self.shares_group()
        {
            // From the background, this suspends lockkit until the outer one passes the terminal.
            let _ = tcflow(tty, Action::OOn);
        }
        self.suspend(Suspension::Background(group));
        if group.is_some() {
            self.resume(child);
        }
        if self.suspension.is_some() && !reported && self.foreground() != own_group() {
            stderr::print("the command needs the terminal, but lockkit is in the background");
        }
    }

    /// Returns whether `group`, or else lockkit's group, is now in the foreground.
    fn move_to_foreground(&mut self, group: Option<Pid>) -> bool {
        let foreground = self.foreground();
        let Some(group) = group else { return foreground == own_group() };
        if foreground == own_group() {
            self.save_modes();
            self.handed_to = Some(group);
            return self.tty.as_ref().is_some_and(|tty| tcsetpgrp(tty, group).is_ok());
        }
        foreground == Some(group)
    }

    fn foreground(&self) -> Option<Pid> {
        tcgetpgrp(self.tty.as_ref()?).ok()
    }

    fn save_modes(&mut self) {
        self.saved_modes = self.tty.as_ref().and_then(|tty| tcgetattr(tty).ok());
    }
}

/// Returns `None` if the group was created outside this PID namespace, which rustix does not expect.
fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}

/// Explains why Ctrl-Z has no effect.
pub(crate) fn print_suspend_refusal() {
    stderr::print("the command was not suspended: the lock would be lost");
}
