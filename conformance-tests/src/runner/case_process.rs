//! Runs one case in a subprocess and collects its result.

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

use crate::cases::case::Case;
use crate::fixture::{namespace, timing};
use crate::runner::backend_run::BackendRun;
use crate::runner::verdict::Verdict;
use crate::runner::{CASE_VARIABLE, PROCESS_LIMIT, full_name};

/// Runs `case` in a new process of this binary, and returns its verdict and output. Kills the process
/// group if it hangs.
pub(crate) fn run(
    backend: &BackendRun,
    case: &Case,
    ttl_factor: u32,
    show_output: bool,
) -> std::io::Result<(Verdict, String)> {
    // The user may have set a factor for the whole run.
    let ttl_factor = ttl_factor * timing::ttl_factor();
    let mut command = Command::new(std::env::current_exe()?);
    command
        .env(CASE_VARIABLE, full_name(backend.subject, case))
        .env(timing::TTL_FACTOR_VARIABLE, ttl_factor.to_string())
        .stdin(Stdio::null())
        .process_group(0);
    if let Some(started) = &backend.started {
        command.env(namespace::url_variable(backend.subject), started.url());
    }
    if !show_output {
        // Symbolizing a backtrace takes half a second of CPU time, and many cases panic on purpose.
        command.env_remove("RUST_BACKTRACE");
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
    }
    let mut process = command.spawn()?;
    let output = [
        process.stdout.take().map(|pipe| std::thread::spawn(move || read(pipe))),
        process.stderr.take().map(|pipe| std::thread::spawn(move || read(pipe))),
    ];
    let status = wait(&mut process, PROCESS_LIMIT * ttl_factor)?;
    let text: String =
        output.into_iter().flatten().filter_map(|thread| thread.join().ok()).collect();
    let text = text.trim();
    Ok(match status {
        Some(status) if status.code().is_some() => (Verdict::of_exit(status), text.to_owned()),
        Some(status) => (Verdict::Failed, format!("{text}\n({status})")),
        None => (Verdict::Failed, format!("{text}\n(timed out and was killed)")),
    })
}

fn read(mut pipe: impl Read) -> String {
    let mut bytes = Vec::new();
    // On an error, keep the partial output.
    let _ = pipe.read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the exit status, or `None` if the process timed out and was killed.
fn wait(process: &mut Child, limit: Duration) -> std::io::Result<Option<ExitStatus>> {
    let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| std::io::Error::other("the case's process has an invalid id"))?;

    let (exited, exit) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || exited.send(process.wait()));
        if let Ok(status) = exit.recv_timeout(limit) {
            return status.map(Some);
        }
        kill_process_group(pid, Signal::KILL)?;
        Ok(None)
    })
}
