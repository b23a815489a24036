//! Waiters in child processes, which run the `child` function of this test binary.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use conformance_tests::servers::Etcd;
use lockkit_core::{BootInstant, LockExt};

use super::fixture::{self, TIMEOUT};

const URL: &str = "LOCKKIT_TEST_URL";

/// The prefix of the output lines in which a child reports a grant.
const GRANT_PREFIX: &str = "HELD ";

/// The interval during which a waiter held the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Held {
    pub(crate) from: BootInstant,
    pub(crate) until: BootInstant,
    pub(crate) fence: u64,
}

/// A process with waiters, each of which holds the key once. Killed and reaped when dropped.
#[derive(Debug)]
pub(crate) struct Waiters {
    process: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Waiters {
    /// Starts a child process without waiters.
    pub(crate) fn start(server: &Etcd) -> Self {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["handover::children::child", "--exact", "--ignored", "--nocapture"])
            .env(URL, fixture::url(server))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdin = process.stdin.take().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, stdin, stdout }
    }

    pub(crate) fn add_waiter(&mut self) {
        self.stdin.write_all(b"\n").unwrap();
    }

    /// Blocks until the child reports its next grant.
    pub(crate) fn next_grant(&mut self) -> Held {
        let held = self.stdout.by_ref().find_map(|line| Held::from_line(&line.unwrap()));
        held.expect("the child exited before reporting a grant")
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Held {
    fn to_line(self) -> String {
        let Self { from, until, fence } = self;
        format!("{GRANT_PREFIX}{} {} {fence}", from.as_nanos(), until.as_nanos())
    }

    fn from_line(line: &str) -> Option<Self> {
        let mut numbers = line.split_once(GRANT_PREFIX)?.1.split(' ').map(|word| word.parse().ok());
        let mut next = || numbers.next().flatten();
        let [from, until] = [next()?, next()?].map(BootInstant::from_nanos);
        Some(Self { from, until, fence: next()? })
    }
}

/// Queues `count` waiters, distributed round-robin over `processes` children.
pub(crate) fn spawn_waiters(server: &Etcd, processes: usize, count: usize) -> Vec<Waiters> {
    let mut children: Vec<_> = (0..processes).map(|_| Waiters::start(server)).collect();
    for n in 0..count {
        children[n % processes].add_waiter();
        fixture::wait_for_waiters(server, n + 1);
    }
    children
}

/// Starts one waiter per line of input, until the parent closes stdin or kills the process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "not applicable: entry point of a child process"]
async fn child() {
    let Ok(url) = std::env::var(URL) else { return };
    let lock = fixture::client(&url);
    let runtime = tokio::runtime::Handle::current();
    let waiter = lock.clone();
    let read_commands = move || {
        for _ in std::io::stdin().lines() {
            let lock = waiter.clone();
            runtime.spawn(async move {
                let guard = fixture::acquire(&lock).await;
                let from = BootInstant::now();
                let fence = guard.fence().unwrap();
                let held = Held { from, until: BootInstant::now(), fence };
                guard.release().await.unwrap();
                println!("{}", held.to_line());
            });
        }
    };
    tokio::task::spawn_blocking(read_commands).await.unwrap();
    assert!(lock.close(TIMEOUT).await);
}
