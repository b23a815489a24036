//! Forwards signals to the command, unless it has received them too.
//!
//! By default, systemd stops a service by signalling each of its processes, and many programs abandon
//! a clean shutdown at a second signal. The evidence of that case is that the witness has also
//! received the signal. It can mislead, so it counts only once: a repeated signal is always forwarded.
//! Without a witness, every signal is forwarded.

use std::collections::VecDeque;
use std::future::pending;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep_until, timeout};

use crate::cli::process::child::Child;
use crate::cli::process::descendants::Scope;
use crate::cli::process::signals::{JOB_CONTROL, Received, Signals, TERMINATION};
use crate::cli::process::terminal::Terminal;

/// How long the sender of a termination signal has to signal the witness too.
const DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Forwarder {
    /// The latest termination signal that lockkit has received.
    interruption: Option<Signal>,
    /// The termination signals that wait for their [`DELAY`] to end.
    delayed: VecDeque<(Instant, Signal)>,
    /// The witness's signals that are no longer evidence.
    used_evidence: Vec<Signal>,
    /// The evidence that the next [`discard_old_evidence`](Self::discard_old_evidence) discards.
    old_evidence: Vec<Signal>,
    /// Whether a termination signal was sent to every process.
    has_reached_all: bool,
}

impl Forwarder {
    pub(super) fn interruption(&self) -> Option<Signal> {
        self.interruption
    }

    /// Handles a signal that may predate the command, and is therefore forwarded in any case.
    pub(super) fn on_early_signal(
        &mut self,
        signal: Signal,
        child: &Child,
        terminal: &mut Terminal,
    ) {
        self.used_evidence.push(signal);
        self.on_signal(Received { signal, from_keyboard: false }, child, terminal);
    }

    pub(super) fn on_signal(&mut self, received: Received, child: &Child, terminal: &mut Terminal) {
        let Received { signal, from_keyboard } = received;
        if JOB_CONTROL.contains(&signal) {
            return terminal.on_signal(signal, child);
        }
        let is_termination = TERMINATION.contains(&signal);
        if is_termination {
            self.interruption = Some(signal);
        }
        // The command decides when its tasks in other groups end, for as long as it runs.
        if from_keyboard {
            child.signal(signal, Scope::SeparateGroup);
        } else if is_termination {
            self.delayed.push_back((Instant::now() + DELAY, signal));
        } else {
            child.signal(signal, Scope::Group);
        }
    }

    /// Waits for lockkit's own copy of a signal that the witness has received. The command can exit first.
    pub(super) async fn catch_up(
        &mut self,
        signals: &mut Signals,
        child: &Child,
        terminal: &mut Terminal,
    ) {
        if self.interruption.is_none()
            && !self.new_evidence(child).is_empty()
            && let Ok(received) = timeout(DELAY, signals.receive()).await
        {
            self.on_signal(received, child, terminal);
        }
    }

    /// Completes when [`forward_oldest`](Self::forward_oldest) is due. Cancel-safe.
    pub(super) async fn delay_elapsed(&self) {
        match self.delayed.front() {
            Some((end, _)) => sleep_until(*end).await,
            None => pending().await,
        }
    }

    pub(super) fn forward_oldest(&mut self, child: &Child) {
        let Some((_, signal)) = self.delayed.pop_front() else { return };
        if self.new_evidence(child).contains(&signal) {
            self.used_evidence.push(signal);
            self.has_reached_all = true;
        } else {
            child.signal(signal, Scope::Group);
        }
    }

    /// Keeps a signal to the witness alone from hiding a later one to lockkit alone. Evidence
    /// survives one call, because lockkit may be about to notice its own copy of the signal.
    pub(super) fn discard_old_evidence(&mut self, child: &Child) {
        if self.delayed.is_empty() {
            self.used_evidence.append(&mut self.old_evidence);
            self.old_evidence = self.new_evidence(child);
        }
    }

    fn new_evidence(&self, child: &Child) -> Vec<Signal> {
        let mut signals = child.witnessed_signals();
        signals.retain(|signal| !self.used_evidence.contains(signal));
        signals
    }

    /// Forwards the delayed signals, and returns the descendants that have not been asked to exit.
    pub(super) fn finish(&mut self, child: &Child) -> Option<Scope> {
        while !self.delayed.is_empty() {
            self.forward_oldest(child);
        }
        // On a busy machine, lockkit may still not have noticed its own copy of the signal.
        if self.has_reached_all || !self.new_evidence(child).is_empty() {
            return None;
        }
        match self.interruption {
            None => Some(Scope::All),
            Some(_) => Some(Scope::OtherGroups),
        }
    }
}
