//! Makes the command the terminal's foreground process group on demand.
//!
//! The command runs in its own process group, so the kernel suspends it (SIGTTIN, SIGTTOU) when it
//! reads the terminal or changes its modes. lockkit moves it to the foreground only then. Until
//! that point, other members of a pipeline keep the terminal and receive Ctrl-C.

use std::fs::File;

use rustix::process::{Pid, Signal, getpgrp, kill_process_group};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp};

use crate::output::stderr::{self, with_sigttou_blocked};

/// The controlling terminal.
#[derive(Debug)]
pub(crate) struct Terminal {
    tty: Option<File>,
    group: Pid,
    /// `Some` while the command is in the foreground. Contains the earlier modes, if readable.
    saved_modes: Option<Option<Termios>>,
    needs_foreground: bool,
}

impl Terminal {
    /// Opens the controlling terminal, if there is one, for the command in `group`.
    pub(crate) fn open(group: Pid) -> Self {
        let tty = File::options().read(true).write(true).open("/dev/tty").ok();
        Self { tty, group, saved_modes: None, needs_foreground: false }
    }

    /// Handles the suspension of the command by `signal`.
    pub(crate) fn on_stopped(&mut self, signal: i32) {
        if signal == Signal::TTIN.as_raw() || signal == Signal::TTOU.as_raw() {
            self.needs_foreground = true;
            self.foreground_if_needed();
            if self.needs_foreground {
                stderr::print("the command needs the terminal, but lockkit is in the background");
            }
        } else if [Signal::TSTP, Signal::STOP].map(Signal::as_raw).contains(&signal)
            && self.saved_modes.is_some()
        {
            // Some editors suspend themselves with SIGSTOP to return to the shell.
            print_suspend_refusal();
            self.resume();
        }
    }

    /// Moves the command to the foreground if it needs the terminal and lockkit is in the
    /// foreground.
    pub(crate) fn foreground_if_needed(&mut self) {
        let Some(tty) = self.tty.as_ref().filter(|_| self.needs_foreground) else { return };
        let Ok(foreground) = tcgetpgrp(tty) else { return };
        if foreground == getpgrp() {
            self.saved_modes = Some(tcgetattr(tty).ok());
            if tcsetpgrp(tty, self.group).is_err() {
                self.saved_modes = None;
                return;
            }
        } else if foreground != self.group {
            return;
        }
        self.needs_foreground = false;
        self.resume();
    }

    /// Returns lockkit to the foreground after the command has exited. If a signal `killed` the
    /// command, also restores the terminal modes, which the command could not do.
    pub(crate) fn restore(&mut self, killed: bool) {
        let (Some(tty), Some(modes)) = (&self.tty, self.saved_modes.take()) else { return };
        if tcgetpgrp(tty).is_ok_and(|foreground| foreground != self.group) {
            return;
        }
        with_sigttou_blocked(|| {
            let _ = tcsetpgrp(tty, getpgrp());
            if let Some(modes) = modes.filter(|_| killed) {
                let _ = tcsetattr(tty, OptionalActions::Now, &modes);
            }
        });
    }

    fn resume(&self) {
        let _ = kill_process_group(self.group, Signal::CONT);
    }
}

/// Explains why Ctrl-Z has no effect.
pub(crate) fn print_suspend_refusal() {
    stderr::print("the command was not suspended: the lock would be lost");
}
