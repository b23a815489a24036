//! Controls a server process.

use std::fmt;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use lockkit_core::support::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::{Launch, Result, ServerError, children, until};

/// Guards only against a hang. A dozen JVMs can be starting on two cores at the same time.
const START_TIMEOUT: Duration = Duration::from_secs(180);

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// What happens to a server's data directory on restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    /// The data on disk is preserved.
    Kept,
    /// The data is deleted, as if a new machine had taken over the address.
    Emptied,
}

type ReadinessProbe = Box<dyn Fn() -> Result<()> + Send + Sync>;

/// A running server. Killed and reaped when dropped; killed by the kernel when this process ends
/// without dropping it.
pub struct Process {
    launch: Launch,
    ready: ReadinessProbe,
    child: Mutex<Child>,
}

impl Process {
    /// Starts a server and polls `ready` every few milliseconds until it succeeds. `ready` must
    /// distinguish this server from another one on the same port.
    ///
    /// # Errors
    /// If the program is missing, exits, or is not ready within 180 s. The error includes its
    /// output.
    pub fn start(
        launch: Launch,
        ready: impl Fn() -> Result<()> + Send + Sync + 'static,
    ) -> Result<Self> {
        crate::util::stall::watch();
        let from = launch.output_len();
        let child = Mutex::new(launch.spawn()?);
        let process = Self { launch, ready: Box::new(ready), child };
        process.wait_until_ready(from)?;
        Ok(process)
    }

    /// The process ID, which changes on restart.
    pub fn pid(&self) -> u32 {
        self.child.lock().id()
    }

    /// The server's command and directories.
    pub fn launch(&self) -> &Launch {
        &self.launch
    }

    /// Returns the captured stdout and stderr, including that of earlier starts.
    pub fn output(&self) -> String {
        self.launch.output(0)
    }

    /// Whether the process is alive. A paused process counts as running.
    ///
    /// # Errors
    /// If the process status cannot be read.
    pub fn is_running(&self) -> Result<bool> {
        Ok(self.child.lock().try_wait()?.is_none())
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        // Hold the mutex until the signal is sent: once the child is reaped, its PID can be reused.
        let mut child = self.child.lock();
        if child.try_wait()?.is_some() {
            return Err(ServerError::new(format!(
                "cannot signal `{}`: it has exited",
                self.launch.name()
            )));
        }
        Ok(kill_process(Pid::from_child(&child), signal)?)
    }

    /// Pauses the server and its children with SIGSTOP, and waits until all have stopped.
    /// Connections stay open but get no responses.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn stop(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let child = self.child.lock();
        let target = WaitId::Pid(Pid::from_child(&child));
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = waitid(target, options)?;
        if !status.is_some_and(|status| status.stopped()) {
            return Err(ServerError::new(format!(
                "`{}` exited while being paused",
                self.launch.name()
            )));
        }
        let children = children::of(Pid::from_child(&child));
        children::send(&children, Signal::STOP);
        children::wait_until_stopped(&children)
    }

    /// Resumes the server with SIGCONT after [`stop`](Self::stop).
    ///
    /// # Errors
    /// If the process has exited.
    pub fn resume(&self) -> Result<()> {
        let children = children::of(Pid::from_child(&self.child.lock()));
        children::send(&children, Signal::CONT);
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM, resumes the server if it is paused, and waits for it to exit.
    ///
    /// # Errors
    /// If the process has already exited, or does not exit within 60 s.
    pub fn terminate(&self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        // The process may have exited already.
        let _ = self.resume();
        self.wait(STOP_TIMEOUT)
    }

    /// Simulates a crash: sends SIGKILL to the server and its children, and waits for them to exit.
    /// Does nothing if the server has already exited.
    ///
    /// # Errors
    /// If a process cannot be signalled or reaped.
    pub fn kill(&self) -> Result<ExitStatus> {
        let mut child = self.child.lock();
        let mut children = Vec::new();
        if child.try_wait()?.is_none() {
            let pid = Pid::from_child(&child);
            // Pause the server first, so that it cannot fork more children.
            kill_process(pid, Signal::STOP)?;
            children = children::of(pid);
        }
        child.kill()?;
        children::send(&children, Signal::KILL);
        let status = child.wait()?;
        children::wait_until_exited(&children)?;
        Ok(status)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// If `limit` elapses first.
    pub fn wait(&self, limit: Duration) -> Result<ExitStatus> {
        let mut status = None;
        until(&format!("exit of `{}`", self.launch.name()), limit, || {
            status = self.child.lock().try_wait()?;
            Ok(status.is_some())
        })?;
        status.ok_or_else(|| ServerError::new("the process exited without a status"))
    }

    /// Restarts an exited server with the same arguments, port and directory, and waits until it is
    /// ready.
    ///
    /// # Errors
    /// If the server is still running, or fails to [start](Self::start).
    pub fn start_again(&self, data: Data) -> Result<()> {
        let from = self.launch.output_len();
        {
            let mut child = self.child.lock();
            if child.try_wait()?.is_none() {
                return Err(ServerError::new(format!(
                    "cannot start `{}`: it is still running",
                    self.launch.name()
                )));
            }
            if data == Data::Emptied {
                self.launch.clear_data()?;
            }
            *child = self.launch.spawn()?;
        }
        self.wait_until_ready(from)
    }

    /// [`kill`](Self::kill), then [`start_again`](Self::start_again).
    ///
    /// # Errors
    /// If either step fails.
    pub fn restart(&self, data: Data) -> Result<()> {
        self.kill()?;
        self.start_again(data)
    }

    /// Polls the readiness probe. An error includes the output from byte offset `from`.
    fn wait_until_ready(&self, from: u64) -> Result<()> {
        let mut probe_error = None;
        let result = until("startup", START_TIMEOUT, || {
            // Check for an exit first, so that the probe cannot succeed against another server on
            // the port.
            if let Some(status) = self.child.lock().try_wait()? {
                return Err(ServerError::new(format!("the process exited ({status})")));
            }
            probe_error = (self.ready)().err();
            Ok(probe_error.is_none())
        });
        result.map_err(|error| {
            let probe_error = probe_error
                .map_or_default(|probe_error| format!("\nlast readiness probe: {probe_error}"));
            let log = self.launch.output(from);
            let log = log.trim_end();
            ServerError::new(format!(
                "`{}`: {error}{probe_error}\nserver output:\n{log}",
                self.launch.name()
            ))
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Best effort: `drop` cannot report an error.
        let _ = self.kill();
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Process");
        debug.field("program", &self.launch.name()).field("pid", &self.pid());
        debug.finish_non_exhaustive()
    }
}
