//! MariaDB or MySQL servers for tests.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::account::Account;
use super::certificates::Certificates;
use super::template::template;
use super::{Launch, Process, Program, Result, ServerError, WallClock, on_free_port, ports, until};

struct Programs {
    server: Program,
    /// Initializes a data directory.
    install: Program,
    client: Program,
    is_mysql: bool,
}

/// The MariaDB programs, or the MySQL programs if `LOCKKIT_MYSQLD` is set to the path of `mysqld`.
static PROGRAMS: LazyLock<Programs> = LazyLock::new(|| match std::env::var("LOCKKIT_MYSQLD") {
    Ok(server) => {
        let client = Path::new(&server).with_file_name("mysql").to_string_lossy().into_owned();
        // `Program` needs a static name. This leaks once per process.
        let program = |name: String| Program { name: name.leak(), package: "mysql-server" };
        let server = program(server);
        Programs { server, install: server, client: program(client), is_mysql: true }
    }
    Err(_) => Programs {
        server: Program { name: "mariadbd", package: "mariadb-server" },
        install: Program { name: "mariadb-install-db", package: "mariadb-server" },
        client: Program { name: "mariadb", package: "mariadb-client" },
        is_mysql: false,
    },
});

/// Creates the database and user that MariaDB has by default and MySQL lacks.
const MYSQL_INIT_SQL: &str = "CREATE DATABASE test;
CREATE USER 'root'@'%' IDENTIFIED BY '';
GRANT ALL ON *.* TO 'root'@'%' WITH GRANT OPTION;
";

/// How long to wait for a change in replication.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The user that the server runs as, if the tests run as root.
const ACCOUNT: &str = "mysql";

/// Configures a [`MariaDb`] server. By default it accepts local clients without a password or TLS,
/// and does not sync on commit. Commits survive a killed server, but not a machine crash.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct MariaDbBuilder {
    args: Vec<String>,
    tls: bool,
    own_clock: bool,
}

impl MariaDbBuilder {
    /// Sets a system variable at startup, such as `max_connections`.
    pub fn set(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.args.push(format!("--{name}={value}"));
        self
    }

    /// Requires TLS for TCP connections, using the files from [`MariaDb::certificates`].
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Gives the server a fake wall clock; see [`MariaDb::clock`].
    pub fn own_clock(mut self) -> Self {
        self.own_clock = true;
        self
    }

    /// Enables the binary log, which a primary needs for [`MariaDb::replica`].
    pub fn binary_log(self) -> Self {
        let builder = self.set("log-bin", "binlog").set("sync-binlog", 0);
        if !PROGRAMS.is_mysql {
            return builder;
        }
        // These plugins use the same variable names as MariaDB.
        builder.set("plugin-load-add", "semisync_master.so;semisync_slave.so")
    }

    /// Starts a read-only, asynchronous replica of `primary`, and waits until it has caught up.
    /// `primary` needs a [binary log](Self::binary_log). See also
    /// [`MariaDb::make_semi_synchronous`] and [`MariaDb::promote`].
    ///
    /// # Errors
    /// If the server fails to start, or replication does not start.
    pub fn start_replica_of(&self, primary: &MariaDb) -> Result<MariaDb> {
        let replica = self.clone().binary_log().start()?;
        let (change, source) =
            if PROGRAMS.is_mysql { ("REPLICATION SOURCE", "SOURCE") } else { ("MASTER", "MASTER") };
        replica.sql(&format!(
            "SET GLOBAL read_only = 1; CHANGE {change} TO {source}_HOST = '127.0.0.1', \
             {source}_PORT = {}, {source}_USER = 'root'; START REPLICA",
            primary.port
        ))?;
        primary.wait_until_replicated(&replica)?;
        Ok(replica)
    }

    /// Starts the server and waits until it is ready.
    ///
    /// # Errors
    /// If MariaDB (or `openssl`, for TLS) is missing or fails. The error includes its output.
    pub fn start(&self) -> Result<MariaDb> {
        on_free_port(|port| self.start_at(port, None))
    }

    /// Starts a server with a copy of the data of `original`, which must have been
    /// [terminated](Process::terminate).
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_copy_of(&self, original: &MariaDb) -> Result<MariaDb> {
        on_free_port(|port| self.start_at(port, Some(original.process.launch().data())))
    }

    fn start_at(&self, port: u16, original: Option<PathBuf>) -> Result<MariaDb> {
        let account = Account::if_root(ACCOUNT, PROGRAMS.server)?;
        let template = original.map_or_else(|| data_template(account.as_ref()), Ok)?;
        let mut launch =
            Launch::new(PROGRAMS.server)?.data_from(template.clone()).account(account.clone())?;
        let certificates = self
            .tls
            .then(|| Certificates::make(launch.persistent_dir()).map(Arc::new))
            .transpose()?;
        let data = launch.data();
        let socket = data.join("admin.sock");
        launch = launch
            .arg("--no-defaults")
            .arg(format!("--datadir={}", data.display()))
            .arg(tmpdir_option(&data))
            .arg(format!("--port={port}"))
            .arg(format!("--server-id={port}"))
            .arg(format!("--socket={}", socket.display()))
            .args(["--bind-address=127.0.0.1", "--skip-name-resolve"])
            // The X Plugin would listen on all interfaces.
            .args(PROGRAMS.is_mysql.then_some("--mysqlx=OFF"))
            .args(["--innodb-buffer-pool-size=32M", "--innodb-flush-log-at-trx-commit=2"]);
        if let Some(files) = certificates.as_deref() {
            let (certificate, key) = files.server();
            if let Some(account) = &account {
                account.take_ownership(&key)?;
            }
            launch = launch
                .arg(format!("--ssl-cert={}", certificate.display()))
                .arg(format!("--ssl-key={}", key.display()))
                .arg(format!("--ssl-ca={}", files.authority().display()))
                .arg("--require-secure-transport=ON");
        }
        if PROGRAMS.is_mysql {
            // Every copy of the template has the same server UUID, which replication rejects.
            super::template::copy(&template, &data)?;
            std::fs::remove_file(data.join("auto.cnf"))?;
        }
        let mut clock = None;
        if self.own_clock {
            let (with_clock, fake_clock) = WallClock::attach(launch)?;
            launch = with_clock;
            clock = Some(fake_clock);
        }
        let admin = Admin { socket };
        let ready = admin.clone();
        let process =
            Process::start(launch.args(&self.args), move || ready.run("SELECT 1").map(drop))?;
        Ok(MariaDb { process, port, admin, certificates, clock })
    }
}

/// Returns a freshly initialized data directory that contains the database `test`.
fn data_template(account: Option<&Account>) -> Result<PathBuf> {
    let version = PROGRAMS.server.run(&["--no-defaults", "--version"])?;
    template(version.trim(), |directory| {
        let launch = Launch::new(PROGRAMS.install)?.account(account.cloned())?;
        let data = format!("--datadir={}", launch.data().display());
        let options = ["--no-defaults".to_owned(), data, tmpdir_option(&launch.data())];
        let launch = if PROGRAMS.is_mysql {
            // Keep the script outside the data directory, which MySQL requires to be empty.
            let init_file = launch.persistent_dir().join("init.sql");
            std::fs::write(&init_file, MYSQL_INIT_SQL)?;
            let init_file = format!("--init-file={}", init_file.display());
            launch.args(options).args(["--initialize-insecure".to_owned(), init_file])
        } else {
            let mariadb_options =
                ["--auth-root-authentication-method=normal", "--innodb-log-file-size=8M"];
            launch.args(options).args(mariadb_options)
        };
        launch.run_to_end()?;
        super::template::copy(&launch.data(), directory)
    })
}

/// Each server needs its own `tmpdir`, because it deletes all temporary tables there at startup.
fn tmpdir_option(data: &Path) -> String {
    format!("--tmpdir={}", data.display())
}

/// An admin client that uses the Unix socket, so that a test's proxies do not affect it.
#[derive(Debug, Clone)]
struct Admin {
    socket: PathBuf,
}

impl Admin {
    fn run(&self, sql: &str) -> Result<String> {
        let socket = format!("--socket={}", self.socket.display());
        let options = ["--no-defaults", "--user=root", "--batch", "--raw", "--skip-column-names"];
        PROGRAMS.client.run(&[&options[..], &[&socket, "--execute", sql]].concat())
    }
}

/// A MariaDB server on a dedicated loopback port. It is killed on drop.
#[derive(Debug)]
pub struct MariaDb {
    process: Process,
    port: u16,
    admin: Admin,
    certificates: Option<Arc<Certificates>>,
    clock: Option<WallClock>,
}

impl MariaDb {
    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`MariaDbBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> MariaDbBuilder {
        MariaDbBuilder::default()
    }

    /// The server process, which tests can pause, kill and restart.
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

    /// The superuser's URL for the database `test`.
    pub fn url(&self) -> String {
        format!("mysql://root@{}/test", self.address())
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
    /// If the server was started without [`MariaDbBuilder::own_clock`].
    pub fn clock(&self) -> Result<&WallClock> {
        self.clock
            .as_ref()
            .ok_or_else(|| ServerError::new("the server was started without `own_clock()`"))
    }

    /// Starts an asynchronous replica with default settings.
    ///
    /// # Errors
    /// See [`MariaDbBuilder::start_replica_of`].
    pub fn replica(&self) -> Result<Self> {
        Self::builder().start_replica_of(self)
    }

    /// Makes commits wait for `replica`, with the longest timeout that MySQL accepts (49 days).
    ///
    /// # Errors
    /// If the replica does not become semi-synchronous.
    pub fn make_semi_synchronous(&self, replica: &Self) -> Result<()> {
        let before = self.status("Rpl_semi_sync_master_clients")?;
        // Stop the replica first, so that commits are blocked only while it reconnects.
        replica.sql("STOP REPLICA; SET GLOBAL rpl_semi_sync_slave_enabled = 1")?;
        self.sql(
            "SET GLOBAL rpl_semi_sync_master_timeout = 4294967295; \
             SET GLOBAL rpl_semi_sync_master_wait_point = 'AFTER_SYNC'; \
             SET GLOBAL rpl_semi_sync_master_enabled = 1",
        )?;
        replica.sql("START REPLICA")?;
        until("a semi-synchronous replica", REPLICATION_TIMEOUT, || {
            Ok(self.status("Rpl_semi_sync_master_clients")? > before)
        })
    }

    /// Waits until `replica` has applied everything that this server has committed.
    ///
    /// # Errors
    /// If this server has no binary log, or the replica does not catch up.
    pub fn wait_until_replicated(&self, replica: &Self) -> Result<()> {
        let last = self.sql("SHOW BINARY LOGS")?.pop().unwrap_or_default();
        let mut fields = last.split('\t');
        let file = fields.next().unwrap_or("");
        let size = fields.next().unwrap_or("0");
        let query = format!("SELECT MASTER_POS_WAIT('{file}', {size}, 1) >= 0");
        until("the replica catches up", REPLICATION_TIMEOUT, || Ok(replica.sql(&query)? == ["1"]))
    }

    /// Stops replication on this replica and makes it writable. The old primary stays writable.
    ///
    /// # Errors
    /// See [`sql`](Self::sql).
    pub fn promote(&self) -> Result<()> {
        self.sql("STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0").map(drop)
    }

    /// Kills the connections that match the SQL `condition` on `information_schema.processlist`,
    /// and returns their number.
    ///
    /// # Errors
    /// See [`sql`](Self::sql).
    pub fn kill_connections(&self, condition: &str) -> Result<usize> {
        let kills = self.sql(&format!(
            "SELECT CONCAT('KILL ', id, ';') FROM information_schema.processlist \
             WHERE id <> CONNECTION_ID() AND command <> 'Daemon' AND ({condition})"
        ))?;
        // A listed connection may have closed since, which aborts the rest of the batch.
        if !kills.is_empty() && !self.kill_if_open(&kills.concat())? {
            for kill in &kills {
                self.kill_if_open(kill)?;
            }
        }
        Ok(kills.len())
    }

    /// Runs `KILL` statements. Returns `false` if one of the connections had already closed.
    fn kill_if_open(&self, statements: &str) -> Result<bool> {
        match self.sql(statements) {
            Err(error) if error.to_string().contains("Unknown thread id") => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Returns a counter from `SHOW GLOBAL STATUS`, such as `Questions` or `Com_select`.
    ///
    /// # Errors
    /// If the query fails or the counter does not exist.
    pub fn status(&self, name: &str) -> Result<u64> {
        let rows = self.sql(&format!("SHOW GLOBAL STATUS LIKE '{name}'"))?;
        let number = rows.first().and_then(|line| line.split('\t').nth(1)?.parse().ok());
        number.ok_or_else(|| {
            ServerError::new(format!("there is no numeric status variable `{name}`"))
        })
    }

    /// Runs statements as the superuser on a new connection. Returns one tab-separated line per
    /// row.
    ///
    /// # Errors
    /// If the server is down or a statement fails.
    pub fn sql(&self, statements: &str) -> Result<Vec<String>> {
        Ok(self.admin.run(statements)?.lines().map(str::to_owned).collect())
    }
}
