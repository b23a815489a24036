//! Starts and controls the worker processes.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// The worker for the Python libraries.
const DRIVER: &str = include_str!("driver.py");

/// A lock implementation to benchmark.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The label in the result tables.
    pub name: &'static str,
    /// Selects the implementation in [`open`](crate::peers::open) or the Python driver.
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
    fn is_python(&self) -> bool {
        matches!(self.kind, "redis-py" | "kazoo")
    }

    /// Starts a worker and waits until it has connected. Returns `None` if it fails to start, for
    /// example because its library is not installed.
    pub async fn start(&self, ttl: Duration) -> Option<Process> {
        let mut command = if self.is_python() {
            let python = std::env::var_os("PYTHON").map_or_else(|| "python3".into(), PathBuf::from);
            let mut command = Command::new(python);
            command.args(["-c", DRIVER]);
            command
        } else {
            Command::new(std::env::current_exe().expect("failed to locate this executable"))
        };
        command.args([self.kind, &self.address, &ttl.as_secs().to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().ok()?;
        let stdin = child.stdin.take()?;
        let mut stdout = BufReader::new(child.stdout.take()?).lines();
        stdout.next_line().await.ok()??;
        Some(Process { child, stdin, stdout })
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
