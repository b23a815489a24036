//! Starts and controls the seller processes from the parent.

use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::Result;
use crate::args::{InstanceArgs, LOCK_URL};
use crate::instance::{PAUSED, READY, RESUME, START};

/// A handle to one seller process.
#[derive(Debug)]
struct Seller {
    process: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Seller {
    fn start(config: &InstanceArgs) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("instance").arg("--inventory").arg(&config.inventory);
        command.args(["--round", &config.round, "--key", &config.key]);
        command.args(["--instance", &config.instance.to_string()]);
        command.args(["--workers", &config.workers.to_string()]);
        command.args(["--ttl", &config.ttl.as_millis().to_string()]);
        command.args(["--think-time", &config.think_time.as_millis().to_string()]);
        command.args(config.fenced.then_some("--fenced"));
        command.args(config.pausing.then_some("--pausing"));
        match &config.lock {
            Some(url) => command.env(LOCK_URL, url),
            None => command.env_remove(LOCK_URL),
        };
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn()?;
        let (Some(stdin), Some(stdout)) = (process.stdin.take(), process.stdout.take()) else {
            return Err("the seller process has no stdin or stdout pipe".into());
        };
        Ok(Self { process, stdin, stdout: BufReader::new(stdout).lines() })
    }

    /// Reads the next line from the process and fails unless it is `expected`.
    async fn expect_line(&mut self, expected: &str) -> Result<()> {
        match self.stdout.next_line().await? {
            Some(line) if line == expected => Ok(()),
            Some(line) => Err(format!("expected `{expected}` from a seller, got `{line}`").into()),
            None => Err("a seller exited unexpectedly".into()),
        }
    }

    async fn send(&mut self, line: &str) -> Result<()> {
        Ok(self.stdin.write_all(format!("{line}\n").as_bytes()).await?)
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    async fn stop(&self) -> Result<()> {
        kill_process(self.pid()?, Signal::STOP)?;
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        while waitid(WaitId::Pid(self.pid()?), stopped)?.is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    fn send_sigcont(&self) -> Result<()> {
        Ok(kill_process(self.pid()?, Signal::CONT)?)
    }

    async fn wait(&mut self) -> Result<()> {
        let status = self.process.wait().await?;
        if status.success() { Ok(()) } else { Err(format!("a seller failed: {status}").into()) }
    }

    fn pid(&self) -> Result<Pid> {
        let pid = self.process.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        pid.ok_or_else(|| "a seller exited unexpectedly".into())
    }
}

/// The seller processes of one round.
#[derive(Debug, Default)]
pub(crate) struct Sellers(Vec<Seller>);

impl Sellers {
    /// Starts the processes and waits until all are ready.
    pub(crate) async fn spawn(
        &mut self,
        configs: impl Iterator<Item = InstanceArgs>,
    ) -> Result<()> {
        for config in configs {
            self.0.push(Seller::start(&config)?);
        }
        for seller in &mut self.0 {
            seller.expect_line(READY).await?;
        }
        Ok(())
    }

    /// Makes all processes start selling at the same time.
    pub(crate) async fn start_selling(&mut self) -> Result<()> {
        for seller in &mut self.0 {
            seller.send(START).await?;
        }
        Ok(())
    }

    /// Suspends the first seller between reading and writing the stock, then starts the others.
    /// Resumes the first process once `wait_for_other_sale` returns `true`.
    pub(crate) async fn begin_with_one_stopped(
        &mut self,
        wait_for_other_sale: impl AsyncFn() -> Result<bool>,
    ) -> Result<()> {
        let Some((first, others)) = self.0.split_first_mut() else { return Ok(()) };
        first.send(START).await?;
        first.expect_line(PAUSED).await?;
        first.stop().await?;
        for seller in others {
            seller.send(START).await?;
        }
        while !wait_for_other_sale().await? {
            // The process may have been stopped while writing to the SQLite lock file, which blocks
            // the others. Let it finish that write; its sale still waits for `RESUME`.
            first.send_sigcont()?;
            tokio::time::sleep(Duration::from_millis(50)).await;
            first.stop().await?;
        }
        first.send(RESUME).await?;
        first.send_sigcont()
    }

    /// Waits for all processes to exit successfully.
    pub(crate) async fn wait(&mut self) -> Result<()> {
        for seller in &mut self.0 {
            seller.wait().await?;
        }
        Ok(())
    }

    /// Kills and reaps the remaining processes, including stopped ones.
    pub(crate) async fn kill_all(mut self) {
        for seller in &mut self.0 {
            let _ = seller.process.kill().await;
        }
    }
}
