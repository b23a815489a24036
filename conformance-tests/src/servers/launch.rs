//! The command and directories used to start and restart a server.

use std::ffi::OsString;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use tempfile::TempDir;

use super::account::Account;
use super::{Program, Result, ServerError, spawner, template};
use crate::util::scratch;

/// A server command with its own temporary directory.
///
/// The directory holds files that survive every restart: certificates, sockets and captured output.
/// Its [data subdirectory](Self::data) can be cleared on restart.
#[derive(Debug)]
pub struct Launch {
    program: Program,
    args: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    preloaded: Vec<OsString>,
    files: Vec<(String, String)>,
    sockets: Vec<String>,
    template: Option<PathBuf>,
    account: Option<Account>,
    directory: TempDir,
}

impl Launch {
    /// Creates a command for `program`, with no arguments and a new directory.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn new(program: Program) -> Result<Self> {
        let directory = scratch::directory("server")?;
        std::fs::create_dir(directory.path().join("data"))?;
        let args = Default::default();
        let variables = Default::default();
        let preloaded = Default::default();
        let files = Default::default();
        let sockets = Default::default();
        let template = None;
        let account = None;
        Ok(Self {
            program,
            args,
            variables,
            preloaded,
            files,
            sockets,
            template,
            account,
            directory,
        })
    }

    /// Adds one argument.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Adds arguments.
    #[must_use]
    pub fn args<A: Into<OsString>>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn variable(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.variables.push((name.into(), value.into()));
        self
    }

    /// Preloads `library` and sets its `NAME=VALUE` environment variables, for the server only and
    /// not for wrapper programs.
    pub(super) fn preload(
        mut self,
        library: &Path,
        variables: impl IntoIterator<Item = OsString>,
    ) -> Self {
        let mut load = OsString::from("LD_PRELOAD=");
        load.push(library);
        self.preloaded.push(load);
        self.preloaded.extend(variables);
        self
    }

    /// Adds a file that is written to the data directory before each start, unless it exists.
    /// Changes that the server makes to it therefore survive a restart.
    #[must_use]
    pub fn file(mut self, name: impl Into<String>, text: impl Into<String>) -> Self {
        self.files.push((name.into(), text.into()));
        self
    }

    /// Names a socket in the data directory to remove before each start. A killed server leaves its
    /// socket behind, which can prevent a restart.
    #[must_use]
    pub fn socket(mut self, name: impl Into<String>) -> Self {
        self.sockets.push(name.into());
        self
    }

    /// Copies `template` into the data directory whenever that is empty at start.
    pub(super) fn data_from(mut self, template: PathBuf) -> Self {
        self.template = Some(template);
        self
    }

    /// Runs the server under `account`, if given, and makes it the owner of the data directory.
    pub(super) fn account(mut self, account: Option<Account>) -> Result<Self> {
        if let Some(account) = &account {
            Account::allow_traversal(self.persistent_dir())?;
            account.take_ownership(&self.data())?;
        }
        self.account = account;
        Ok(self)
    }

    /// The data directory, which is also the server's working directory.
    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// The persistent directory, for files that must survive when the data is cleared.
    pub fn persistent_dir(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn clear_data(&self) -> Result<()> {
        std::fs::remove_dir_all(self.data())?;
        std::fs::create_dir(self.data())?;
        self.account.as_ref().map_or(Ok(()), |account| account.take_ownership(&self.data()))
    }

    /// Runs the program to completion and checks its exit status.
    pub(super) fn run_to_end(&self) -> Result<()> {
        let status = self.spawn()?.wait()?;
        if status.success() {
            return Ok(());
        }
        Err(ServerError::new(format!("`{}`: {status}\n{}", self.name(), self.output(0))))
    }

    /// Starts the program with its output appended to a file.
    pub(super) fn spawn(&self) -> Result<Child> {
        if let Some(template) = &self.template
            && self.data().read_dir()?.next().is_none()
        {
            template::copy(template, &self.data())?;
        }
        for (name, text) in &self.files {
            let path = self.data().join(name);
            if !path.exists() {
                std::fs::write(path, text)?;
            }
        }
        for name in &self.sockets {
            // The socket usually does not exist.
            let _ = std::fs::remove_file(self.data().join(name));
        }
        let output = File::options().create(true).append(true).open(self.output_file())?;
        let mut command = spawner::command(&self.program, self.account.as_ref(), &self.preloaded)?;
        command
            .args(&self.args)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .current_dir(self.data())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let failed =
            |e| ServerError::from(e).during(&format!("cannot start `{}`", self.program.name));
        spawner::spawn(command).map_err(failed)
    }

    pub(super) fn name(&self) -> &'static str {
        self.program.name
    }

    /// The size of the captured output, in bytes.
    pub(super) fn output_len(&self) -> u64 {
        self.output_file().metadata().map_or(0, |data| data.len())
    }

    /// Returns the captured output from byte offset `from`, or an empty string if it is unreadable.
    pub(super) fn output(&self, from: u64) -> String {
        let read = || -> std::io::Result<Vec<u8>> {
            let mut file = File::open(self.output_file())?;
            file.seek(SeekFrom::Start(from))?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
    }

    fn output_file(&self) -> PathBuf {
        self.directory.path().join("output")
    }
}
