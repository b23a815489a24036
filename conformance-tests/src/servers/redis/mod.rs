//! Redis for tests: single servers, Redis Cluster, Sentinel and independent Redlock instances.

mod cluster;
mod nodes;
mod resp;
mod sentinels;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::certificates::Certificates;
use super::{Launch, Process, Program, Result, ServerError, eventually, on_free_port, ports};

pub use cluster::{Cluster, ClusterBuilder, SlotMove};
pub use nodes::Nodes;
pub use resp::{Reply, Resp};
pub use sentinels::{Sentinels, SentinelsBuilder};

const SERVER: Program = Program { name: "redis-server", package: "redis-server" };

/// The name and password of the admin client's user, on servers that require authentication.
const ADMIN_USER: &str = "lockkit-bed";

/// Configures a [`Redis`] server. The default has no persistence, authentication or TLS.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct RedisBuilder {
    lines: Vec<String>,
    args: Vec<String>,
    requires_auth: bool,
    tls: bool,
    sentinel: bool,
}

impl RedisBuilder {
    /// Adds the line `name value` to the configuration file.
    pub fn set(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.lines.push(format!("{name} {value}"));
        self
    }

    /// Adds a command-line argument.
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Enables the append-only file and syncs every write, so that data survives a kill.
    ///
    /// A later `set("appendfsync", "everysec")` is faster and also survives a kill. Only a machine
    /// crash would then lose up to a second of writes.
    pub fn append_only(self) -> Self {
        self.set("appendonly", "yes").set("appendfsync", "always")
    }

    /// Requires mutual TLS, using the files from [`Redis::certificates`].
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Sets the password of the default user.
    pub fn password(mut self, password: &str) -> Self {
        self.requires_auth = true;
        self.set("requirepass", password)
    }

    /// Adds or changes a user, in `ACL SETUSER` syntax: `name on >password ~keys* &channels*
    /// +@all`. `default off` disables the default user.
    pub fn user(mut self, rule: &str) -> Self {
        self.requires_auth = true;
        self.set("user", rule)
    }

    /// Makes the server a replica of `primary`, which may use a password but not TLS.
    pub fn replica_of(mut self, primary: &Redis) -> Self {
        self.requires_auth |= primary.peer_credentials().is_some();
        self = self.with_replication_auth();
        self.set("replicaof", format!("127.0.0.1 {}", primary.port))
    }

    /// Returns a copy with the credentials needed to replicate from a server configured like this
    /// one.
    fn with_replication_auth(&self) -> Self {
        let builder = self.clone();
        if self.requires_auth {
            builder.set("masteruser", ADMIN_USER).set("masterauth", ADMIN_USER)
        } else {
            builder
        }
    }

    /// Sets `maxmemory` and `maxmemory-policy`, such as `noeviction` or `allkeys-lru`.
    pub fn max_memory(self, bytes: u64, policy: &str) -> Self {
        self.set("maxmemory", bytes).set("maxmemory-policy", policy)
    }

    /// Starts the server and waits until it grants locks, which takes about 3 s.
    ///
    /// # Errors
    /// If `redis-server` (or `openssl`, for TLS) is missing or fails. The error includes its
    /// output.
    pub fn start(&self) -> Result<Redis> {
        let server = self.start_new()?;
        server.outlast_grace_period()?;
        Ok(server)
    }

    /// Like [`start`](Self::start), but returns as soon as the server responds. Clients then take it for
    /// one that has just restarted.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub fn start_new(&self) -> Result<Redis> {
        on_free_port(|port| self.start_at(port))
    }

    fn start_at(&self, port: u16) -> Result<Redis> {
        let launch = Launch::new(SERVER)?;
        let data = launch.data();
        let socket = launch.persistent_dir().join("redis.sock");
        let certificates = self
            .tls
            .then(|| Certificates::make(launch.persistent_dir()).map(Arc::new))
            .transpose()?;
        let text = self.configuration(port, &data, &socket, certificates.as_deref());
        let mode = self.sentinel.then_some("--sentinel");
        let launch = launch
            .file("redis.conf", text)
            .arg(data.join("redis.conf"))
            .args(mode)
            .args(&self.args);
        let admin = Admin { socket, requires_auth: self.requires_auth };
        let ready = admin.clone();
        let process = Process::start(launch, move || {
            let reply = ready.connect()?.call(&["PING"])?.checked()?;
            (reply.text() == "PONG").then_some(()).ok_or_else(|| ServerError::new(reply.text()))
        })?;
        Ok(Redis { process, port, admin, certificates })
    }

    fn configuration(
        &self,
        port: u16,
        data: &Path,
        socket: &Path,
        certificates: Option<&Certificates>,
    ) -> String {
        let mut text = String::from("bind 127.0.0.1\nsave \"\"\n");
        if !self.sentinel {
            // After a diskless sync, a replica receives no new writes for up to a second.
            text.push_str("repl-diskless-sync no\n");
        }
        let _ = writeln!(text, "dir {}\nunixsocket {}", data.display(), socket.display());
        if let Some(files) = certificates {
            let (certificate, key) = files.server();
            let authority = files.authority().display().to_string();
            let certificate = certificate.display();
            let key = key.display();
            let _ = writeln!(
                text,
                "port 0\ntls-port {port}\ntls-auth-clients yes\ntls-ca-cert-file {authority}\n\
                 tls-cert-file {certificate}\ntls-key-file {key}"
            );
        } else {
            let _ = writeln!(text, "port {port}");
        }
        if self.requires_auth {
            let _ = writeln!(text, "user {ADMIN_USER} on >{ADMIN_USER} ~* &* +@all");
        }
        for line in &self.lines {
            let _ = writeln!(text, "{line}");
        }
        text
    }
}

/// An admin client with its own user and Unix socket, so that a test's proxies, TLS settings and
/// passwords do not affect it.
#[derive(Debug, Clone)]
struct Admin {
    socket: PathBuf,
    requires_auth: bool,
}

impl Admin {
    fn connect(&self) -> Result<Resp> {
        let mut connection = Resp::unix(&self.socket)?;
        if self.requires_auth {
            connection.call(&["AUTH", ADMIN_USER, ADMIN_USER])?.checked()?;
        }
        Ok(connection)
    }
}

/// A Redis server on a dedicated loopback port. It is killed on drop.
#[derive(Debug)]
pub struct Redis {
    process: Process,
    port: u16,
    admin: Admin,
    certificates: Option<Arc<Certificates>>,
}

impl Redis {
    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`RedisBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> RedisBuilder {
        RedisBuilder::default()
    }

    pub(crate) fn find_program() -> Result<std::path::PathBuf> {
        SERVER.find()
    }

    /// Returns a builder for a Sentinel process.
    fn sentinel() -> RedisBuilder {
        RedisBuilder { sentinel: true, ..Self::builder() }
    }

    /// The server process, which tests can pause, kill and restart.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// The client port. If TLS is enabled, it accepts only TLS connections.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        ports::loopback(self.port)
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

    /// Runs one command on a new [admin connection](Self::connect).
    ///
    /// # Errors
    /// If the server is down, returns an error, or does not respond within 10 s.
    pub fn command<A: AsRef<[u8]>>(&self, command: &[A]) -> Result<Reply> {
        let reply = self.connect().and_then(|mut connection| connection.call(command)?.checked());
        reply.map_err(|error| {
            let args = command.iter().map(|arg| arg.as_ref().escape_ascii().to_string());
            let shown: String = args.collect::<Vec<_>>().join(" ").chars().take(200).collect();
            error.during(&format!("`{shown}`"))
        })
    }

    /// Opens an admin connection over the Unix socket, with full permissions and no TLS.
    ///
    /// # Errors
    /// If the server is down.
    pub fn connect(&self) -> Result<Resp> {
        self.admin.connect()
    }

    /// Returns a field of `INFO`, or `None` if it does not exist.
    ///
    /// # Errors
    /// See [`command`](Self::command).
    pub fn info(&self, name: &str) -> Result<Option<String>> {
        let text = self.command(&["INFO", "everything"])?.text();
        let mut lines = text.lines().filter_map(|line| line.split_once(':'));
        Ok(lines.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned()))
    }

    /// Waits until the server's uptime shows a client that the default grace period has ended.
    ///
    /// # Errors
    /// If the server is down.
    pub fn outlast_grace_period(&self) -> Result<()> {
        /// The server counts whole seconds, and a client allows some time for loading the data.
        const MIN_AGE: Duration = Duration::from_millis(3200);
        /// A cluster's period starts when its node accepts commands.
        const CLUSTER_START_DELAY: Duration = Duration::from_secs(2);
        let Ok(info) = self.command(&["INFO", "server"]).map(|reply| reply.text()) else {
            // A server without `INFO` has no grace period.
            return self.command(&["PING"]).map(drop);
        };
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        let seconds = Duration::from_secs(field("uptime_in_seconds:").unwrap_or(0));
        let fraction = Duration::from_micros(field("server_time_usec:").unwrap_or(0) % 1_000_000);
        let delay =
            if info.contains("redis_mode:cluster") { CLUSTER_START_DELAY } else { Duration::ZERO };
        std::thread::sleep((MIN_AGE + delay).saturating_sub(seconds + fraction));
        Ok(())
    }

    /// Returns the current role: `master`, `slave` or `sentinel`.
    ///
    /// # Errors
    /// See [`command`](Self::command).
    pub fn role(&self) -> Result<String> {
        Ok(self.command(&["ROLE"])?.members().first().map_or_default(Reply::text))
    }

    /// Waits until this server is replicating from `primary` and receives its writes without delay.
    ///
    /// # Errors
    /// If `limit` elapses first.
    pub fn wait_until_replicating(&self, primary: &Redis, limit: Duration) -> Result<()> {
        eventually("a replica", limit, || self.check_replicates(primary))
    }

    /// Checks that both servers report the replication link. The primary reports it slightly later
    /// than the replica, and streams no writes until then.
    fn check_replicates(&self, primary: &Redis) -> Result<()> {
        let replica_port = self.port.to_string();
        let port = primary.port.to_string();
        let role = self.command(&["ROLE"])?;
        let connected = matches!(&role.texts()[..], [kind, _, source_port, state, ..]
            if kind == "slave" && *source_port == port && state == "connected");
        let primary_role = primary.command(&["ROLE"])?;
        let replicas = primary_role.members().get(2).map_or_default(Reply::members);
        let listed = replicas.iter().any(|replica| replica.texts().get(1) == Some(&replica_port));
        if connected && listed {
            return Ok(());
        }
        Err(ServerError::new(format!(
            "server {replica_port} has the role {role:?}, and {port} has {primary_role:?}"
        )))
    }

    /// The user and password for replicas, Sentinels and cluster peers, if authentication is
    /// required.
    fn peer_credentials(&self) -> Option<(&'static str, &'static str)> {
        self.admin.requires_auth.then_some((ADMIN_USER, ADMIN_USER))
    }
}
