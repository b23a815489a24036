//! A process that operates another library's locks, with one line per command and response.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::helpers::single_server::{TEST_TIMEOUT, within};

/// Runs a command that installs or builds a peer. Panics if it fails.
pub(super) async fn run(command: &mut Command) {
    let output = command.output().await.unwrap_or_else(|e| panic!("cannot run {command:?}: {e}"));
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|s| String::from_utf8_lossy(s));
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
}

pub(super) struct Peer {
    pub(super) process: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Peer {
    /// Starts `command` and waits until it prints `ready`.
    pub(super) async fn start(command: &mut Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let stdin = process.stdin.take().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut peer = Self { process, stdin, stdout };
        assert_eq!(peer.read_line(3 * TEST_TIMEOUT).await, "ready");
        peer
    }

    pub(super) async fn send(&mut self, command: &str) {
        self.stdin.write_all(format!("{command}\n").as_bytes()).await.unwrap();
    }

    /// Returns `None` if the peer prints nothing within `limit`.
    pub(super) async fn try_read_line(&mut self, limit: Duration) -> Option<String> {
        let line = tokio::time::timeout(limit, self.stdout.next_line()).await.ok()?;
        Some(line.unwrap().expect("the peer exited"))
    }

    pub(super) async fn read_line(&mut self, limit: Duration) -> String {
        let line = within(limit, "the peer responds", self.stdout.next_line()).await;
        line.unwrap().expect("the peer exited")
    }

    pub(super) async fn call(&mut self, command: &str) -> String {
        self.send(command).await;
        self.read_line(TEST_TIMEOUT).await
    }
}
