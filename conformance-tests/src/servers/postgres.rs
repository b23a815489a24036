//! PostgreSQL servers for tests.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;

use super::account::Account;
use super::certificates::Certificates;
use super::template::template;
use super::{Launch, Process, Program, Result, ServerError, WallClock, on_free_port, ports, until};

const SERVER: Program = Program { name: "postgres", package: "postgresql" };
const INSTALL: Program = Program { name: "initdb", package: "postgresql" };
const BACKUP: Program = Program { name: "pg_basebackup", package: "postgresql-client" };
const CLIENT: Program = Program { name: "psql", package: "postgresql-client" };
const REMOVE_IPC: Program = Program { name: "ipcrm", package: "util-linux" };

/// How long to wait for a change in replication.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The database superuser. It is also the server's system account when the tests run as root.
pub(super) const USER: &str = "postgres";

/// Configures a [`Postgres`] server. By default it accepts local clients without a password or TLS,
/// and `fsync` is off. Commits survive a killed server, but not a machine crash.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct PostgresBuilder {
    settings: Vec<(String, String)>,
    tls: bool,
    count_statements: bool,
    own_clock: bool,
}

impl PostgresBuilder {
    /// Sets a server parameter, such as `max_connections`.
    pub fn set(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.settings.push((name.to_owned(), value.to_string()));
        self
    }

    /// Requires mutual TLS, using the files from [`Postgres::certificates`].
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Gives the server a fake wall clock; see [`Postgres::clock`].
    pub fn own_clock(mut self) -> Self {
        self.own_clock = true;
        self
    }

    /// Enables `pg_stat_statements`, which [`Postgres::statements`] needs.
    pub fn count_statements(mut self) -> Self {
        self.count_statements = true;
        self.set("shared_preload_libraries", "pg_stat_statements")
    }

    /// Starts the server and waits until it is ready.
    ///
    /// # Errors
    /// If PostgreSQL (or `openssl`, for TLS) is missing or fails. The error includes its output.
    pub fn start(&self) -> Result<Postgres> {
        let server = on_free_port(|port| self.start_at(port, None))?;
        if self.count_statements {
            server.sql("CREATE EXTENSION pg_stat_statements")?;
        }
        Ok(server)
    }

    /// Starts a server with a system identifier of its own. Those from [`start`](Self::start) are
    /// copies of one data directory, which is faster.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_unrelated(&self) -> Result<Postgres> {
        let initialized = initialize(Account::if_root(USER, SERVER)?)?;
        on_free_port(|port| self.start_at(port, Some(initialized.data())))
    }

    /// Starts an asynchronous streaming standby of `primary`, and waits until it streams. See also
    /// [`Postgres::make_synchronous`] and [`Postgres::promote`].
    ///
    /// # Errors
    /// If the server fails to start, or the base backup fails.
    pub fn start_standby_of(&self, primary: &Postgres) -> Result<Postgres> {
        let account = Account::if_root(USER, SERVER)?;
        let backup = Launch::new(BACKUP)?
            .account(account)?
            .args(["--host", "127.0.0.1", "--port", &primary.port.to_string(), "--username", USER])
            .args(["--checkpoint=fast", "--no-sync", "--no-manifest", "--write-recovery-conf"])
            .args(["--pgdata", "."]);
        std::fs::set_permissions(backup.data(), PermissionsExt::from_mode(0o700))?;
        backup.run_to_end()?;
        let standby = on_free_port(|port| {
            self.clone().set("cluster_name", standby_name(port)).start_at(port, Some(backup.data()))
        })?;
        primary.wait_for_standby(&standby, "state = 'streaming'")?;
        Ok(standby)
    }

    fn start_at(&self, port: u16, backup: Option<PathBuf>) -> Result<Postgres> {
        let account = Account::if_root(USER, SERVER)?;
        let template = backup.map_or_else(|| data_template(account.as_ref()), Ok)?;
        let mut launch = Launch::new(SERVER)?.data_from(template).account(account.clone())?;
        let certificates = self
            .tls
            .then(|| Certificates::make(launch.persistent_dir()).map(Arc::new))
            .transpose()?;
        let hba_file = launch.persistent_dir().join("pg_hba.conf");
        std::fs::write(&hba_file, self.hba_rules())?;
        let mut settings = vec![
            ("port".to_owned(), port.to_string()),
            ("listen_addresses".to_owned(), "127.0.0.1".to_owned()),
            ("unix_socket_directories".to_owned(), launch.data().display().to_string()),
            ("hba_file".to_owned(), hba_file.display().to_string()),
            ("fsync".to_owned(), "off".to_owned()),
            ("shared_buffers".to_owned(), "32MB".to_owned()),
            ("max_connections".to_owned(), "200".to_owned()),
            // Keeps these segments in the data directory, so that they are removed with it.
            ("dynamic_shared_memory_type".to_owned(), "mmap".to_owned()),
        ];
        if let Some(files) = certificates.as_deref() {
            let (certificate, key) = files.server();
            if let Some(account) = &account {
                account.take_ownership(&key)?;
            }
            for (name, file) in [
                ("ssl_cert_file", certificate),
                ("ssl_key_file", key),
                ("ssl_ca_file", files.authority()),
            ] {
                settings.push((name.to_owned(), file.display().to_string()));
            }
            settings.push(("ssl".to_owned(), "on".to_owned()));
        }
        settings.extend(self.settings.iter().cloned());
        launch = launch.args(["-D", "."]);
        for (name, value) in settings {
            launch = launch.arg("-c").arg(format!("{name}={value}"));
        }
        let mut clock = None;
        if self.own_clock {
            let (with_clock, fake_clock) = WallClock::attach(launch)?;
            launch = with_clock;
            clock = Some(fake_clock);
        }
        let admin = Admin { directory: launch.data(), port };
        let ready = admin.clone();
        let process = Process::start(launch, move || {
            ready.run("SELECT 1")?;
            unlink_shared_memory(&ready.directory)
        })?;
        Ok(Postgres { process, port, admin, certificates, clock })
    }

    fn hba_rules(&self) -> String {
        let tcp_rule = if self.tls {
            "hostssl all all 127.0.0.1/32 trust clientcert=verify-ca"
        } else {
            "host all all 127.0.0.1/32 trust"
        };
        format!("local all all trust\nhost replication all 127.0.0.1/32 trust\n{tcp_rule}\n")
    }
}

/// Makes the kernel remove the server's System V segment when its last process exits. A killed
/// server would leak the segment, and the system allows only a few thousand.
fn unlink_shared_memory(data: &Path) -> Result<()> {
    let text = std::fs::read_to_string(data.join("postmaster.pid"))?;
    // The seventh line holds the segment's key and ID.
    let id = text.lines().nth(6).and_then(|line| line.split_whitespace().nth(1));
    let id =
        id.ok_or_else(|| ServerError::new("`postmaster.pid` names no shared memory segment"))?;
    REMOVE_IPC.run(&["--shmem-id", id]).map(drop)
}

/// The `application_name` of the standby that listens on `port`.
fn standby_name(port: u16) -> String {
    format!("standby_{port}")
}

/// Returns a freshly initialized data directory.
fn data_template(account: Option<&Account>) -> Result<PathBuf> {
    let version = SERVER.run(&["--version"])?;
    template(version.trim(), |directory| {
        super::template::copy(&initialize(account.cloned())?.data(), directory)
    })
}

/// Runs `initdb`. The data directory is removed when the result is dropped.
fn initialize(account: Option<Account>) -> Result<Launch> {
    let launch = Launch::new(INSTALL)?
        .account(account)?
        .args(["--username", USER, "--auth", "trust", "--encoding", "UTF8", "--locale", "C"])
        .args(["--no-sync", "--no-instructions", "--pgdata", "."]);
    launch.run_to_end()?;
    Ok(launch)
}

/// An admin client that uses the Unix socket, so that a test's proxies and TLS settings do not
/// affect it.
#[derive(Debug, Clone)]
struct Admin {
    /// The directory that contains the socket.
    directory: PathBuf,
    port: u16,
}

impl Admin {
    fn run(&self, sql: &str) -> Result<String> {
        let directory = self.directory.to_string_lossy();
        let port = self.port.to_string();
        let target = ["--host", &directory, "--port", &port, "--username", USER];
        let options =
            ["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--field-separator=\t"];
        let command = ["--set=ON_ERROR_STOP=1", "--command", sql];
        CLIENT.run(&[&target[..], &options, &command].concat())
    }
}

/// A PostgreSQL server on a dedicated loopback port. It is killed on drop.
#[derive(Debug)]
pub struct Postgres {
    process: Process,
    port: u16,
    admin: Admin,
    certificates: Option<Arc<Certificates>>,
    clock: Option<WallClock>,
}

impl Postgres {
    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`PostgresBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> PostgresBuilder {
        PostgresBuilder::default()
    }

    /// The server process. Pausing or killing it also affects its per-connection child processes.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// The client port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        ports::loopback(self.port)
    }

    /// The superuser's URL for the database `postgres`.
    pub fn url(&self) -> String {
        format!("postgres://{USER}@{}/postgres", self.address())
    }

    /// The TLS certificates and keys.
    ///
    /// # Errors
    /// If the server was started without TLS.
    pub fn certificates(&self) -> Result<&Certificates> {
        self.certificates
            .as_deref()
            .ok_or_else(|| ServerError::new("the server was started without `tls()`"))
    }

    /// The server's fake wall clock.
    ///
    /// # Errors
    /// If the server was started without [`PostgresBuilder::own_clock`].
    pub fn clock(&self) -> Result<&WallClock> {
        self.clock
            .as_ref()
            .ok_or_else(|| ServerError::new("the server was started without `own_clock()`"))
    }

    /// Starts an asynchronous streaming standby with default settings.
    ///
    /// # Errors
    /// See [`PostgresBuilder::start_standby_of`].
    pub fn standby(&self) -> Result<Self> {
        Self::builder().start_standby_of(self)
    }

    /// Makes commits wait for `standby`, and for no other standby.
    ///
    /// # Errors
    /// If the standby does not become synchronous.
    pub fn make_synchronous(&self, standby: &Self) -> Result<()> {
        self.reconfigure("synchronous_standby_names", &standby_name(standby.port))?;
        self.wait_for_standby(standby, "sync_state = 'sync'")?;
        // Commits start to wait once the checkpointer has reloaded the setting.
        self.sql("CHECKPOINT").map(drop)
    }

    /// Waits until `standby` has replayed everything that this server has flushed.
    ///
    /// # Errors
    /// If the standby does not catch up.
    pub fn wait_until_replicated(&self, standby: &Self) -> Result<()> {
        let position = self.sql("SELECT pg_current_wal_flush_lsn()")?.concat();
        self.wait_for_standby(standby, &format!("replay_lsn >= '{position}'"))
    }

    /// Promotes this standby to a primary without synchronous standbys. The old primary keeps
    /// running.
    ///
    /// # Errors
    /// If it is not a standby, or the promotion times out.
    pub fn promote(&self) -> Result<()> {
        self.reconfigure("synchronous_standby_names", "")?;
        let promoted = self.sql("SELECT pg_promote()")? == ["t"];
        promoted.then_some(()).ok_or_else(|| ServerError::new("the promotion timed out"))
    }

    /// Changes a parameter that was not set at start, and waits until new sessions use it. Write
    /// `value` as `SHOW` prints it.
    ///
    /// # Errors
    /// If a statement fails, or the change does not take effect.
    pub fn reconfigure(&self, name: &str, value: &str) -> Result<()> {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"))?;
        self.sql("SELECT pg_reload_conf()")?;
        until(
            name,
            REPLICATION_TIMEOUT,
            || Ok(self.sql(&format!("SHOW {name}"))?.concat() == value),
        )
    }

    /// Waits until the row of `standby` in `pg_stat_replication` meets `condition`.
    fn wait_for_standby(&self, standby: &Self, condition: &str) -> Result<()> {
        let query = format!(
            "SELECT 1 FROM pg_stat_replication WHERE application_name = '{}' AND {condition}",
            standby_name(standby.port)
        );
        until(condition, REPLICATION_TIMEOUT, || Ok(!self.sql(&query)?.is_empty()))
    }

    /// Performs a fast shutdown, which disconnects all clients, and waits for the server to exit.
    ///
    /// # Errors
    /// If the server has already exited, or does not exit within 30 s.
    pub fn shut_down(&self) -> Result<()> {
        self.process.signal(Signal::INT)?;
        self.process.wait(Duration::from_secs(30)).map(drop)
    }

    /// Kills the connections that match the SQL `condition` on `pg_stat_activity`, and returns
    /// their number.
    ///
    /// # Errors
    /// See [`sql`](Self::sql).
    pub fn kill_connections(&self, condition: &str) -> Result<usize> {
        let killed = self.sql(&format!(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity \
             WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND ({condition})"
        ))?;
        Ok(killed.len())
    }

    /// Returns the number of executed statements that match the `LIKE` pattern.
    ///
    /// # Errors
    /// If the query fails, for example without [`PostgresBuilder::count_statements`].
    pub fn statements(&self, pattern: &str) -> Result<u64> {
        let count = self.sql(&format!(
            "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE query LIKE '{pattern}' \
             AND query NOT LIKE '%pg_stat_statements%'"
        ))?;
        let count = count.first().and_then(|line| line.parse().ok());
        count.ok_or_else(|| ServerError::new("the statement count is not a number"))
    }

    /// Runs statements as the superuser on a new Unix socket connection. Returns one tab-separated
    /// line per row.
    ///
    /// # Errors
    /// If the server is down or a statement fails.
    pub fn sql(&self, statements: &str) -> Result<Vec<String>> {
        Ok(self.admin.run(statements)?.lines().map(str::to_owned).collect())
    }
}
