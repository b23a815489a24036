//! etcd servers and clusters for tests.

mod cluster;
mod gateway;
mod store;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use self::gateway::Gateway;
use super::certificates::Certificates;
use super::{Launch, Process, Program, Result, ServerError, on_free_port, ports};

pub use cluster::{EtcdCluster, EtcdClusterBuilder};
pub use store::{EtcdKey, EtcdLease};

const SERVER: Program = Program { name: "etcd", package: "etcd-server" };

/// The superuser and password that the admin client uses when authentication is enabled.
const ROOT: (&str, &str) = ("root", "lockkit-bed");

/// The admin socket's file name, relative to the data directory. etcd requires the form `host:port`
/// and uses the whole string as the name.
const ADMIN_SOCKET: &str = "admin.sock:0";

/// The peer port minus the client port.
const PEER_PORT_OFFSET: u16 = 10_000;

/// Configures an [`Etcd`] server. The default is a single member without authentication or TLS. Its
/// short election timeout allows leases as short as 1 s.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct EtcdBuilder {
    args: Vec<String>,
    users: Vec<User>,
    tls: bool,
}

/// A user with read and write access to the keys under `prefix`.
#[derive(Debug, Clone)]
struct User {
    name: String,
    password: String,
    prefix: String,
}

/// A member's identity and peer configuration.
#[derive(Debug, Clone)]
struct Membership {
    name: String,
    /// The advertised peer URL.
    peer_url: String,
    /// All members, as `name=URL,name=URL`.
    cluster: String,
    variables: Vec<(&'static str, String)>,
}

impl Membership {
    fn standalone(port: u16) -> Self {
        let name = "standalone".to_owned();
        let peer_url = format!("http://{}", ports::loopback(port + PEER_PORT_OFFSET));
        let cluster = format!("{name}={peer_url}");
        Self { name, peer_url, cluster, variables: Vec::new() }
    }
}

impl EtcdBuilder {
    /// Adds a command-line argument.
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Requires mutual TLS, using the files from [`Etcd::certificates`].
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Adds a user who can only read and write keys under `prefix`. Adding a user enables
    /// authentication.
    pub fn user(mut self, name: &str, password: &str, prefix: &str) -> Self {
        let [name, password, prefix] = [name, password, prefix].map(str::to_owned);
        self.users.push(User { name, password, prefix });
        self
    }

    /// Sets the lifetime of auth tokens, in whole seconds. The server's default is five minutes,
    /// and each use extends a token.
    pub fn token_ttl(self, ttl: Duration) -> Self {
        self.arg("--auth-token-ttl").arg(ttl.as_secs().to_string())
    }

    /// Starts the server and waits until it is ready.
    ///
    /// # Errors
    /// If `etcd` (or `openssl`, for TLS) is missing or fails. The error includes its output.
    pub fn start(&self) -> Result<Etcd> {
        let server = on_free_port(|port| self.start_at(port, Membership::standalone(port)))?;
        self.add_users(&server)?;
        Ok(server)
    }

    fn start_at(&self, port: u16, membership: Membership) -> Result<Etcd> {
        let mut launch = Launch::new(SERVER)?.socket(ADMIN_SOCKET);
        let gateway = Gateway::new(launch.data().join(ADMIN_SOCKET));
        let certificates = self
            .tls
            .then(|| Certificates::make(launch.persistent_dir()).map(Arc::new))
            .transpose()?;
        let scheme = if self.tls { "https" } else { "http" };
        let url = format!("{scheme}://{}", ports::loopback(port));
        for (option, value) in [
            ("--name", membership.name),
            ("--data-dir", "store".to_owned()),
            ("--listen-client-urls", format!("{url},unix://{ADMIN_SOCKET}")),
            ("--advertise-client-urls", url),
            ("--listen-peer-urls", format!("http://{}", ports::loopback(port + PEER_PORT_OFFSET))),
            ("--initial-advertise-peer-urls", membership.peer_url),
            ("--initial-cluster", membership.cluster),
            ("--heartbeat-interval", "50".to_owned()),
            ("--election-timeout", "500".to_owned()),
            // Make password checks cheap.
            ("--bcrypt-cost", "4".to_owned()),
        ] {
            launch = launch.arg(option).arg(value);
        }
        if let Some(files) = certificates.as_deref() {
            let (certificate, key) = files.server();
            launch =
                launch.arg("--client-cert-auth").arg("--trusted-ca-file").arg(files.authority());
            launch = launch.arg("--cert-file").arg(certificate).arg("--key-file").arg(key);
        }
        for (name, value) in membership.variables {
            launch = launch.variable(name, value);
        }
        let probe = gateway.clone();
        let process = Process::start(launch.args(&self.args), move || {
            // The health check needs a leader and a successful linearizable read.
            probe.get("/health").map(drop)
        })?;
        Ok(Etcd { process, port, gateway, certificates })
    }

    /// Creates the configured users, if any, and enables authentication.
    fn add_users(&self, server: &Etcd) -> Result<()> {
        if self.users.is_empty() {
            return Ok(());
        }
        let call = |method: &str, body| server.gateway.call(method, &body);
        let (root, password) = ROOT;
        call("auth/user/add", json!({ "name": root, "password": password }))?;
        call("auth/role/add", json!({ "name": root }))?;
        call("auth/user/grant", json!({ "user": root, "role": root }))?;
        for User { name, password, prefix } in &self.users {
            let key = BASE64_STANDARD.encode(prefix);
            let end = BASE64_STANDARD.encode(store::prefix_end(prefix));
            let permission = json!({ "permType": "READWRITE", "key": key, "range_end": end });
            call("auth/user/add", json!({ "name": name, "password": password }))?;
            call("auth/role/add", json!({ "name": name }))?;
            call("auth/role/grant", json!({ "name": name, "perm": permission }))?;
            call("auth/user/grant", json!({ "user": name, "role": name }))?;
        }
        call("auth/enable", json!({}))?;
        server.gateway.enable_auth();
        Ok(())
    }
}

/// An etcd server on a dedicated loopback port. It is killed on drop.
#[derive(Debug)]
pub struct Etcd {
    process: Process,
    port: u16,
    gateway: Gateway,
    certificates: Option<Arc<Certificates>>,
}

impl Etcd {
    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`EtcdBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> EtcdBuilder {
        EtcdBuilder::default()
    }

    /// The server process. Acknowledged writes survive a kill. A cluster member only becomes ready
    /// while a majority is running.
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

    /// The superuser's name and password, for servers with authentication enabled.
    pub fn root(&self) -> (&'static str, &'static str) {
        ROOT
    }
}
