//! Handles the signals that interrupt lockkit or are forwarded to the command.
//!
//! If SIGINT arrives while lockkit waits for the key, or arrives later and the command ends with
//! status 130, lockkit cleans up and terminates itself with SIGINT. As PID 1, it exits normally
//! with 130 instead.

use std::io;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SigSet, SigmaskHow, Signal as NixSignal};
use rustix::process::{Pid, Signal, getpid};
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::net::UnixStream;
use tokio::signal::unix::{self, SignalKind};

use super::procfs;
use crate::cli::output::exit::{self, Exit};

const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The signals that ask a process to exit.
pub(crate) const TERMINATION: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// The signals with which a terminal suspends a process group.
pub(crate) const JOB_CONTROL: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

static RECEIVED_SIGINT: AtomicBool = AtomicBool::new(false);

/// A merged stream of the registered signals.
#[derive(Debug)]
pub(crate) struct Signals {
    delivery: SignalDelivery<UnixStream, WithRawSiginfo>,
    /// The mask of the signals that were ignored at start-up, or 0 without `/proc`.
    ignored: u64,
}

/// A signal and its origin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// Whether the terminal sent it to lockkit's whole process group. Only Linux reports this.
    pub(crate) from_keyboard: bool,
}

impl Signals {
    /// Registers the handlers.
    pub(crate) fn register() -> Result<Self, Exit> {
        let open = || {
            let (reader, writer) = std::os::unix::net::UnixStream::pair()?;
            reader.set_nonblocking(true)?;
            let reader = UnixStream::from_std(reader)?;
            SignalDelivery::with_pipe(reader, writer, WithRawSiginfo, [0; 0])
        };
        let delivery = open().map_err(|error: io::Error| {
            Exit::new(exit::INTERNAL, format!("cannot handle signals: {error}"))
        })?;
        let ignored = procfs::status("self").map_or(0, |status| status.sigign);
        let signals = Self { delivery, ignored };
        signals.add(&FORWARDED)?;
        Ok(signals)
    }

    /// Registers more signals. Those that were ignored at start-up (by `nohup`, or in a script's
    /// background job) are skipped, so that the command also inherits them as ignored.
    pub(crate) fn add(&self, signals: &[Signal]) -> Result<(), Exit> {
        for &signal in signals.iter().filter(|signal| self.ignored & bit(**signal) == 0) {
            let added = self.delivery.handle().add_signal(signal.as_raw());
            added.map_err(|error| cannot_handle(signal, &error))?;
        }
        Ok(())
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Signal {
        self.receive().await.signal
    }

    /// Waits for the next signal, and returns it with its origin. Cancel-safe.
    pub(crate) async fn receive(&mut self) -> Received {
        loop {
            if let Some(received) = self.try_receive() {
                return received;
            }
            let reader = self.delivery.get_read();
            if reader.readable().await.is_err() {
                // The runtime is shutting down.
                return std::future::pending().await;
            }
            // This clears the readiness.
            let _ = reader.try_read(&mut [0]);
        }
    }

    /// Returns a signal that has already arrived.
    pub(crate) fn try_receive(&mut self) -> Option<Received> {
        let info = self.delivery.pending().next()?;
        let signal = Signal::from_named_raw(info.si_signo)?;
        RECEIVED_SIGINT.fetch_or(signal == Signal::INT, Ordering::Relaxed);
        #[cfg(target_os = "linux")]
        let from_kernel = info.si_code == nix::libc::SI_KERNEL;
        #[cfg(not(target_os = "linux"))]
        let from_kernel = false;
        // The kernel may send SIGHUP to the session leader alone.
        Some(Received { signal, from_keyboard: from_kernel && signal != Signal::HUP })
    }
}

/// Terminates lockkit with SIGINT if it received one and `code` reports that. A shell shows the same
/// status either way, but continues its script after a normal exit.
pub(crate) fn reraise_sigint(code: ExitCode) {
    let sigint = Signal::INT.as_raw();
    // The kernel does not apply default actions to PID 1.
    if code == ExitCode::from(exit::signal_code(sigint))
        && RECEIVED_SIGINT.load(Ordering::Relaxed)
        && !getpid().is_init()
    {
        let _ = signal_hook::low_level::emulate_default_handler(sigint);
    }
}

/// Runs `spawn` so that the new process starts with the signals blocked that lockkit handles.
pub(super) fn with_handled_blocked<T>(spawn: impl FnOnce() -> T) -> T {
    let previous = handled().thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = spawn();
    if let Ok(previous) = previous {
        let _ = previous.thread_set_mask();
    }
    result
}

/// Undoes the effect of [`with_handled_blocked`] in a new process.
pub(super) fn unblock_handled() {
    let _ = handled().thread_unblock();
}

fn handled() -> SigSet {
    let signals = FORWARDED.into_iter().chain(JOB_CONTROL);
    signals.filter_map(|signal| NixSignal::try_from(signal.as_raw()).ok()).collect()
}

/// Unblocks SIGCHLD, which the parent process may have blocked. Otherwise lockkit would not notice
/// that the command exited. Call this before spawning threads, which inherit the signal mask.
pub(crate) fn unblock_sigchld() {
    let mut mask = SigSet::empty();
    mask.add(NixSignal::SIGCHLD);
    // This fails only for invalid arguments.
    let _ = mask.thread_unblock();
}

/// Registers a handler for one signal.
pub(super) fn listen(signal: Signal) -> Result<unix::Signal, Exit> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
        .map_err(|error| cannot_handle(signal, &error))
}

fn cannot_handle(signal: Signal, error: &io::Error) -> Exit {
    Exit::new(exit::INTERNAL, format!("cannot handle signal {}: {error}", signal.as_raw()))
}

/// The termination signals that `process` has received, but blocks.
pub(super) fn pending(process: Pid) -> Vec<Signal> {
    let mask = procfs::status(process.as_raw_nonzero()).map_or(0, |status| status.shdpnd);
    TERMINATION.into_iter().filter(|signal| mask & bit(*signal) != 0).collect()
}

fn bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}
