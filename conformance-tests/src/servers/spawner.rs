//! Spawns servers so that they die with the test process, even if it is killed.

use std::ffi::OsString;
use std::io;
use std::process::{Child, Command};
use std::sync::OnceLock;
use std::sync::mpsc::{self, Sender};

use super::account::Account;
use super::{Program, Result};

/// Sets the parent-death signal, then executes the server.
const SETPRIV: Program = Program { name: "setpriv", package: "util-linux" };

type SpawnRequest = (Command, Sender<io::Result<Child>>);

/// Builds a command whose process cannot outlive this one. Start it with [`spawn`]. Without
/// `setpriv`, the server is only killed when its [`Process`](super::Process) is dropped.
///
/// `preloaded` holds `NAME=VALUE` environment variables that apply to the program but not to
/// `setpriv`.
pub(super) fn command(
    program: &Program,
    account: Option<&Account>,
    preloaded: &[OsString],
) -> Result<Command> {
    let path = program.find()?;
    let setpriv = match SETPRIV.find() {
        Ok(setpriv) => setpriv,
        Err(_) if account.is_none() => {
            let mut command = Command::new("env");
            command.args(preloaded).arg(path);
            return Ok(command);
        }
        Err(missing) => return Err(missing),
    };
    let mut command = Command::new(setpriv);
    if let Some(Account { user, .. }) = account {
        command.args(["--reuid", user, "--regid", user, "--clear-groups"]);
    }
    command.args(["--pdeathsig", "KILL"]);
    if !preloaded.is_empty() {
        command.arg("env").args(preloaded);
    }
    command.arg(path);
    Ok(command)
}

/// Spawns `command` from a thread that never exits. The parent-death signal fires when the spawning
/// thread exits, and a server may have to outlive the caller's thread.
pub(super) fn spawn(command: Command) -> io::Result<Child> {
    let gone = || io::Error::other("the server spawner thread has exited");
    let (sender, receiver) = mpsc::channel();
    requests()?.send((command, sender)).map_err(|_| gone())?;
    receiver.recv().map_err(|_| gone())?
}

fn requests() -> io::Result<&'static Sender<SpawnRequest>> {
    static REQUESTS: OnceLock<io::Result<Sender<SpawnRequest>>> = OnceLock::new();
    let started = REQUESTS.get_or_init(|| {
        let (requests, queue) = mpsc::channel::<SpawnRequest>();
        std::thread::Builder::new().name("server-spawner".to_owned()).spawn(move || {
            for (mut command, sender) in queue {
                // If the caller is gone, kill the child; dropping it would leave it running.
                if let Err(mpsc::SendError(Ok(mut child))) = sender.send(command.spawn()) {
                    let _ = child.kill().and_then(|()| child.wait());
                }
            }
        })?;
        Ok(requests)
    });
    started.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()))
}
