//! An idle sibling of the command, which shows whether a signal was sent to every process.
//!
//! The witness blocks the termination signals, so `/proc` lists those that it has received. It runs
//! `cat`, because a sender that selects processes by lockkit's name or executable misses the command,
//! and must miss the witness too.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use super::procfs::{self, Process};

/// A service's `PATH` may lack `/bin`, and some systems have no `/bin/cat`.
const PROGRAMS: [&str; 2] = ["/bin/cat", "cat"];

#[derive(Debug)]
pub(super) struct Witness {
    process: Process,
    /// Keeps its standard input open, so that it exits if the supervisor is killed.
    child: Child,
}

impl Witness {
    /// Starts a witness with the caller's signal mask. Returns `None` without `/proc` or `cat`.
    pub(super) fn start() -> Option<Self> {
        if !procfs::is_available() {
            return None;
        }
        let child = PROGRAMS.into_iter().find_map(|program| {
            let mut builder = Command::new(program);
            builder.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
            builder.current_dir("/").process_group(0).spawn().ok()
        })?;
        Some(Self { process: Process::read(Pid::from_child(&child))?, child })
    }

    pub(super) fn pid(&self) -> Pid {
        self.process.pid
    }
}

/// Ends the witness without reaping it, so that lockkit can still read its signals.
impl Drop for Witness {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        self.process.signal(Signal::KILL);
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let _ = retry_on_intr(|| waitid(WaitId::Pid(self.pid()), options));
    }
}
