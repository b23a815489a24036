//! A worker process that faults can pause or kill, and that reports in lines of text.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;

use rustix::process::{Pid, Signal, kill_process};

/// A child process, and the thread that reads its output. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    reader: Option<JoinHandle<()>>,
}

impl Process {
    /// Starts `command`, and runs `read` with the lines of its output on a new thread.
    ///
    /// # Errors
    /// If the process or the thread cannot be started.
    pub fn spawn(
        command: &mut Command,
        read: impl FnOnce(&mut dyn Iterator<Item = String>) + Send + 'static,
    ) -> io::Result<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut process = Self { child, reader: None };
        let output = process.child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        process.reader = Some(std::thread::Builder::new().spawn(move || read(&mut lines))?);
        Ok(process)
    }

    /// Writes a line to the process's input.
    ///
    /// # Errors
    /// If the input is closed.
    pub fn send(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?, "{line}")
    }

    /// Closes the process's input, which asks a worker to release its locks and exit.
    pub fn stop(&mut self) {
        self.child.stdin = None;
    }

    /// Sends `signal`, unless the process has exited.
    ///
    /// # Errors
    /// If the operating system refuses the signal.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if !self.has_exited() {
            kill_process(Pid::from_child(&self.child), signal)?;
        }
        Ok(())
    }

    /// Returns whether the process has exited.
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Kills the process if it still runs, and waits until the rest of its output has been read.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = self.reader.take().map(JoinHandle::join);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
