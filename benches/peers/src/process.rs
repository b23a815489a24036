//! Starts and controls the worker processes.

use std::process::Stdio;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::chart::LINES;
use crate::toolchain::Language;
use crate::work::Workload;

/// A lock implementation to benchmark.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The label in the result tables.
    pub name: &'static str,
    /// Selects the implementation in [`open`](crate::peers::open) or another language's worker.
    pub kind: &'static str,
    pub address: String,
}

/// A worker process, killed on drop.
pub struct Process {
    child: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Peer {
    pub fn language(&self) -> Language {
        match self.kind {
            "redis-py" | "kazoo" => Language::Python,
            "redsync" | "etcd-go" => Language::Go,
            "redisson" | "curator" => Language::Java,
            _ => Language::Rust,
        }
    }

    /// Returns whether `workload` is meaningful for this peer. A waiter of `kube-lease-manager` sleeps
    /// until the holder's Lease expires, so contention would measure only the TTL.
    pub fn supports(&self, workload: &Workload) -> bool {
        if workload.name == "scaling" {
            let is_drawn = LINES.iter().any(|(name, _)| *name == self.name);
            return is_drawn && self.address.starts_with("redis:");
        }
        !(workload.work.contended && self.kind == "kube-lease-manager")
    }

    /// Starts a worker and waits until it has connected. Fails if, for example, its toolchain or
    /// library is not installed.
    pub async fn start(&self, ttl: Duration) -> Result<Process, String> {
        let mut command = Command::from(self.language().command()?);
        command.args([self.kind, &self.address, &ttl.as_secs().to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| {
            format!("failed to run `{}`: {error}", command.as_std().get_program().display())
        })?;
        let stdin = child.stdin.take().expect("stdin is piped");
        let mut stdout = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        match stdout.next_line().await {
            Ok(Some(_)) => Ok(Process { child, stdin, stdout }),
            _ => Err("its worker exited at start-up, with the error shown on stderr".to_owned()),
        }
    }
}

impl Process {
    pub async fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("serialization failed") + "\n";
        self.stdin.write_all(line.as_bytes()).await.expect("failed to write to the worker");
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> T {
        let line = self.stdout.next_line().await.expect("failed to read from the worker");
        serde_json::from_str(&line.expect("the worker exited")).expect("invalid worker response")
    }

    /// Sends SIGKILL, so the worker cannot release its locks.
    pub async fn kill(&mut self) {
        self.child.kill().await.expect("failed to kill the worker");
    }
}
