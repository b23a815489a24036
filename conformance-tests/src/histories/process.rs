//! Starts, pauses and kills worker processes, and collects their records.

use std::process::Command;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;
use lockkit_measure::history;
use rustix::process::Signal;

use super::child::ChildConfig;
use super::record::{LockCycle, OpenHolds, Stall};

/// A message from a worker process.
#[derive(Debug)]
pub(super) enum Message {
    Ready,
    Pass(LockCycle),
    Stall(Stall),
    /// How many of the worker's requests were confirmed in batches, if its client forms any.
    Batched(u64),
    /// How many of the worker's claims started as followers, if its client forms chains.
    Chained(u64),
    /// The worker finished its tasks and closed its client.
    Done,
    /// The worker with this index exited before it sent `Done`.
    Exited(usize),
}

fn parse_message(index: usize, line: &str) -> Option<Message> {
    let pass = || LockCycle::from_line(index, line).map(Message::Pass);
    let stall = || Stall::from_line(index, line).map(Message::Stall);
    let status = || match line.rsplit(' ').next() {
        Some("ready") => Some(Message::Ready),
        Some("done") => Some(Message::Done),
        _ => None,
    };
    let batched = || line.strip_prefix("batched ")?.parse().ok().map(Message::Batched);
    let chained = || line.strip_prefix("chained ")?.parse().ok().map(Message::Chained);
    pass().or_else(stall).or_else(status).or_else(batched).or_else(chained)
}

/// The records of all workers.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) passes: Vec<LockCycle>,
    pub(super) stalls: Vec<Stall>,
    pub(super) batched: Option<u64>,
    pub(super) chained: Option<u64>,
}

/// A worker process that can be restarted with the same configuration.
#[derive(Debug)]
pub(super) struct Process {
    config: ChildConfig,
    messages: Sender<Message>,
    /// Locked for the duration of a fault, so that faults on one worker do not interleave.
    instance: Mutex<Instance>,
}

/// One run of a worker.
#[derive(Debug)]
struct Instance {
    process: history::Process,
    /// When a fault killed the process.
    killed: Arc<OnceLock<BootInstant>>,
}

impl Process {
    pub(super) fn start(config: ChildConfig, messages: Sender<Message>) -> Self {
        let instance = Mutex::new(Instance::start(&config, messages.clone()));
        Self { config, messages, instance }
    }

    /// Pauses the process with SIGSTOP, and resumes it after `duration`.
    pub(super) fn pause(&self, duration: Duration) {
        let process = &mut self.instance.lock().process;
        process.signal(Signal::STOP).expect("failed to pause the worker");
        std::thread::sleep(duration);
        process.signal(Signal::CONT).expect("failed to resume the worker");
    }

    /// Kills the process with SIGKILL and starts a replacement.
    pub(super) fn restart(&self) {
        let mut instance = self.instance.lock();
        // Read the clock before the kill, so that the process was certainly alive at that instant.
        instance.killed.get_or_init(BootInstant::now);
        instance.process.kill();
        *instance = Instance::start(&self.config, self.messages.clone());
    }

    /// Requests a graceful shutdown.
    pub(super) fn finish(&self) {
        self.instance.lock().process.stop();
    }
}

impl Instance {
    fn start(config: &ChildConfig, messages: Sender<Message>) -> Self {
        let mut command =
            Command::new(std::env::current_exe().expect("failed to locate the test binary"));
        config.apply_to(&mut command);
        let index = config.index;
        let killed = Arc::new(OnceLock::new());
        let killed_at = Arc::clone(&killed);
        let process = history::Process::spawn(&mut command, move |lines| {
            let mut done = false;
            let mut open_holds = OpenHolds::default();
            for line in lines {
                if open_holds.track(index, &line) {
                    continue;
                }
                let Some(message) = parse_message(index, &line) else { continue };
                done |= matches!(message, Message::Done);
                // The receiver is gone if the test has already failed.
                let _ = messages.send(message);
            }
            match killed_at.get() {
                Some(at) => open_holds.end_at(*at).for_each(|pass| {
                    let _ = messages.send(Message::Pass(pass));
                }),
                None if done => {}
                None => {
                    let _ = messages.send(Message::Exited(index));
                }
            }
        });
        Self { process: process.expect("failed to spawn a worker"), killed }
    }
}

/// Adds incoming records to `history` until `is_done` returns `true`. `timeout` applies to each
/// message.
pub(super) fn receive_until(
    messages: &Receiver<Message>,
    history: &mut History,
    timeout: Duration,
    mut is_done: impl FnMut(&Message) -> bool,
) {
    loop {
        let message =
            messages.recv_timeout(timeout).expect("timed out waiting for a worker message");
        match &message {
            Message::Pass(pass) => history.passes.push(pass.clone()),
            Message::Stall(stall) => history.stalls.push(stall.clone()),
            Message::Batched(count) => *history.batched.get_or_insert(0) += count,
            Message::Chained(count) => *history.chained.get_or_insert(0) += count,
            Message::Exited(index) => panic!("worker {index} exited unexpectedly"),
            Message::Ready | Message::Done => {}
        }
        if is_done(&message) {
            return;
        }
    }
}
