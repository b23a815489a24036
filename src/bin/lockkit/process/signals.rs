//! Handles the signals that interrupt lockkit or are forwarded to the command.

use std::task::Poll;

use nix::sys::signal::{SigSet, Signal as NixSignal};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::output::exit::{self, Exit};

const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// A merged stream of the registered signals.
#[derive(Debug)]
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Registers the handlers. Signals that were ignored at start-up (by `nohup`, or in a script's
    /// background job) are skipped, so that the command also inherits them as ignored.
    pub(crate) fn register() -> Result<Self, Exit> {
        let ignored = ignored();
        let mut signals = Self(Vec::new());
        for signal in FORWARDED {
            if ignored & bit(signal) == 0 {
                signals.add(signal)?;
            }
        }
        Ok(signals)
    }

    /// Registers an additional signal.
    pub(crate) fn add(&mut self, signal: Signal) -> Result<(), Exit> {
        let stream = listen(signal)?;
        self.0.push((signal, stream));
        Ok(())
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let received = self.0.iter_mut().find_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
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
pub(crate) fn listen(signal: Signal) -> Result<unix::Signal, Exit> {
    unix::signal(SignalKind::from_raw(signal.as_raw())).map_err(|error| {
        Exit::new(exit::INTERNAL, format!("cannot handle signal {}: {error}", signal.as_raw()))
    })
}

/// Returns the mask of ignored signals, or 0 without `/proc`.
fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    parse_ignored_mask(&status)
}

fn parse_ignored_mask(status: &str) -> u64 {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0)
}

fn bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mask_of_ignored_signals_is_read() {
        let mask =
            parse_ignored_mask("Name:\tx\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001007\n");
        assert_eq!(mask & bit(Signal::HUP), 1);
        assert_ne!(mask & bit(Signal::QUIT), 0);
        assert_eq!(mask & bit(Signal::TERM), 0);
        assert_eq!(parse_ignored_mask(""), 0);
    }
}
