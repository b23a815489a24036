//! A process that holds a key until it is killed.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use crate::{LockExt, Request};

use crate::cli::output::exit::{self, Exit};
use crate::cli::output::stderr;

/// The internal subcommand that runs [`main`].
pub(crate) const SUBCOMMAND: &str = ".holder";

/// A child process that has acquired its lock.
pub(super) struct Holder {
    process: Child,
    pub(super) fence: Option<u64>,
}

impl Holder {
    /// Spawns the process and blocks until it holds `key`.
    pub(super) fn start(url: &str, key: &str, ttl: Duration) -> Result<Self, Exit> {
        let spawn_failed =
            |error| Exit::new(exit::INTERNAL, format!("cannot start a holder process: {error}"));
        let mut process = std::env::current_exe()
            .and_then(|exe| {
                // The URL may contain a password, so pass it on stdin rather than as an argument.
                Command::new(exe)
                    .arg(SUBCOMMAND)
                    .stdin(Stdio::piped())
                    .stdout(Stdio::piped())
                    .spawn()
            })
            .map_err(spawn_failed)?;
        let mut response = String::new();
        // Escape newlines, because the child process reads one value per line.
        let url = url.replace('\n', "%0A");
        let sent =
            process.stdin.as_mut().map(|pipe| writeln!(pipe, "{url}\n{key}\n{}", ttl.as_millis()));
        let received =
            process.stdout.take().map(|pipe| BufReader::new(pipe).read_line(&mut response));
        let holder = Self { process, fence: response.trim().parse().ok() };
        match (sent, received) {
            (Some(Ok(())), Some(Ok(1..))) => Ok(holder),
            _ => Err(Exit::new(exit::UNAVAILABLE, "the holder process failed to acquire its lock")),
        }
    }

    /// Sends SIGKILL, so that the process cannot release its lock.
    pub(super) fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Reads a URL, key and TTL from stdin, acquires the lock and prints its fencing token.
pub(crate) fn main() -> ExitCode {
    let mut lines = std::io::stdin().lines().map_while(Result::ok);
    let (Some(url), Some(key), Some(ttl)) = (lines.next(), lines.next(), lines.next()) else {
        stderr::print(format_args!("`{SUBCOMMAND}` is an internal subcommand"));
        return ExitCode::from(exit::USAGE);
    };
    // The iterator holds the stdin lock, which the read below needs.
    drop(lines);
    let ttl = Duration::from_millis(ttl.parse().unwrap_or(2000));
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return ExitCode::from(exit::INTERNAL);
    };
    let held = runtime.block_on(async {
        let lock = crate::connect(&url).await?;
        let request = Request::new(key).ttl(ttl).timeout(Duration::from_secs(20));
        lock.acquire(request).await
    });
    match held {
        Ok(guard) => {
            let fence = guard.fence().map_or_else(|| "-".to_owned(), |fence| fence.to_string());
            let _ = writeln!(std::io::stdout(), "{fence}");
            // Wait to be killed. End of file means that the parent has exited.
            let _ = std::io::stdin().read(&mut [0]);
            ExitCode::SUCCESS
        }
        Err(error) => {
            stderr::print(&error);
            ExitCode::from(Exit::from(error).code)
        }
    }
}
