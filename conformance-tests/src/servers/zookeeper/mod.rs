//! ZooKeeper servers and ensembles for tests.

mod client;
mod ensemble;
mod four_letter;
mod java;
mod store;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use super::certificates::Certificates;
use super::{Launch, Process, Result, ServerError, WallClock, on_free_port, ports};
use client::Client;

pub use ensemble::{ZookeeperEnsemble, ZookeeperEnsembleBuilder};
pub use store::ephemerals;

/// The name and password of the admin client's user, on servers that have users.
const ADMIN_USER: &str = "lockkit-bed";

/// With TLS, the admin client uses a plaintext port at this offset from the client port.
const PLAINTEXT_PORT_OFFSET: u16 = 10_000;

/// Extra settings for ensemble members. `initLimit` and `syncLimit` are the join and heartbeat
/// timeouts, in ticks. The interval, in milliseconds, caps the election backoff, which would
/// otherwise keep growing while the members start one by one.
const ENSEMBLE_SETTINGS: &str =
    "initLimit=10\nsyncLimit=4\nfastleader.maxNotificationInterval=400\n";

/// Configures a [`Zookeeper`] server. The default is a standalone server without authentication or
/// TLS. Its 500 ms tick allows sessions as short as 1 s.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct ZookeeperBuilder {
    lines: Vec<String>,
    users: Vec<User>,
    tls: bool,
    sasl: Option<(String, String)>,
    own_clock: bool,
}

/// A user with exclusive access to the node `path`.
#[derive(Debug, Clone)]
struct User {
    name: String,
    password: String,
    path: String,
}

/// A member's identity and peer configuration.
#[derive(Debug)]
struct Membership {
    /// The server ID, starting at 1.
    id: usize,
    /// The `server.N=` configuration lines of all members.
    servers: String,
    /// The SOCKS proxy for outgoing peer connections.
    socks_address: SocketAddr,
}

impl ZookeeperBuilder {
    /// Adds the line `name=value` to the configuration file.
    pub fn set(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.lines.push(format!("{name}={value}"));
        self
    }

    /// Requires mutual TLS on the client port, using the files from [`Zookeeper::certificates`].
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Creates the top-level node `path`, accessible only to this `digest` user. Adding a user also
    /// makes the root node read-only for clients.
    pub fn user(mut self, name: &str, password: &str, path: &str) -> Self {
        let [name, password, path] = [name, password, path].map(str::to_owned);
        self.users.push(User { name, password, path });
        self
    }

    /// Requires clients to authenticate as this user with SASL (DIGEST-MD5).
    pub fn sasl(mut self, name: &str, password: &str) -> Self {
        self.sasl = Some((name.to_owned(), password.to_owned()));
        self.set("authProvider.1", "org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
            .set("sessionRequireClientSASLAuth", "true")
    }

    /// Gives the server a fake wall clock; see [`Zookeeper::clock`].
    pub fn own_clock(mut self) -> Self {
        self.own_clock = true;
        self
    }

    /// Starts the server and waits until it is ready.
    ///
    /// # Errors
    /// If Java or ZooKeeper (or `openssl`, for TLS) is missing or fails. The error includes its
    /// output.
    pub fn start(&self) -> Result<Zookeeper> {
        let server = on_free_port(|port| self.start_at(port, None))?;
        // The first session loads classes and creates the transaction log, which can outlast the
        // timeouts of the client under test. A server that requires SASL rejects this session.
        let _ = Client::connect(server.admin_address).and_then(Client::close);
        server.add_users()?;
        Ok(server)
    }

    /// Returns the plaintext address of a server whose client port is `port`.
    fn admin_address(&self, port: u16) -> SocketAddr {
        ports::loopback(if self.tls { port + PLAINTEXT_PORT_OFFSET } else { port })
    }

    fn start_at(&self, port: u16, membership: Option<&Membership>) -> Result<Zookeeper> {
        let launch = java::launch()?;
        let store = launch.data();
        let certificates = self
            .tls
            .then(|| Certificates::make(launch.persistent_dir()).map(Arc::new))
            .transpose()?;
        let admin_address = self.admin_address(port);
        let mut text = format!(
            "dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\ntickTime=500\n\
             maxClientCnxns=0\nadmin.enableServer=false\n4lw.commands.whitelist=*\n",
            store.display(),
            admin_address.port(),
        );
        if let Some(files) = certificates.as_deref() {
            text.push_str(&tls_settings(port, files, launch.persistent_dir())?);
        }
        if let Some(Membership { servers, .. }) = membership {
            text.push_str(ENSEMBLE_SETTINGS);
            text.push_str(servers);
        }
        for line in &self.lines {
            let _ = writeln!(text, "{line}");
        }
        let launch = with_membership(launch.file("zoo.cfg", text), membership);
        let launch = with_sasl(launch, self.sasl.as_ref());
        let mut launch = launch.args([java::MAIN_CLASS, "./zoo.cfg"]);
        let mut clock = None;
        if self.own_clock {
            let (with_clock, fake_clock) = WallClock::attach(launch)?;
            launch = with_clock;
            clock = Some(fake_clock);
        }
        let tls_files = certificates.clone();
        let process = Process::start(launch, move || {
            four_letter::check_serves(admin_address, &store)?;
            // The plaintext port opens before the TLS port, so check both.
            tls_files.as_ref().map_or(Ok(()), |files| files.check_handshake(ports::loopback(port)))
        })?;
        Ok(Zookeeper {
            process,
            port,
            admin_address,
            users: self.users.clone(),
            certificates,
            clock,
        })
    }
}

/// Writes the key store and returns the TLS configuration lines.
fn tls_settings(port: u16, files: &Certificates, directory: &Path) -> Result<String> {
    let (certificate, key) = files.server();
    let key_store = directory.join("server-with-key.pem");
    std::fs::write(&key_store, [std::fs::read(key)?, std::fs::read(certificate)?].concat())?;
    Ok(format!(
        "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.type=PEM\nssl.keyStore.location={}\n\
         ssl.trustStore.type=PEM\nssl.trustStore.location={}\n",
        key_store.display(),
        files.authority().display(),
    ))
}

fn with_membership(launch: Launch, membership: Option<&Membership>) -> Launch {
    let Some(Membership { id, socks_address, .. }) = membership else { return launch };
    launch.file("myid", id.to_string()).args(java::socks_options(*socks_address))
}

fn with_sasl(launch: Launch, user: Option<&(String, String)>) -> Launch {
    let Some((name, password)) = user else { return launch };
    let login = "org.apache.zookeeper.server.auth.DigestLoginModule";
    let text = format!("Server {{ {login} required user_{name}=\"{password}\"; }};\n");
    launch.file("sasl.conf", text).args(["-Djava.security.auth.login.config=./sasl.conf"])
}

/// A ZooKeeper server on a dedicated loopback port. It is killed on drop.
#[derive(Debug)]
pub struct Zookeeper {
    process: Process,
    port: u16,
    /// The plaintext address that the admin client uses.
    admin_address: SocketAddr,
    users: Vec<User>,
    certificates: Option<Arc<Certificates>>,
    clock: Option<WallClock>,
}

impl Zookeeper {
    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`ZookeeperBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> ZookeeperBuilder {
        ZookeeperBuilder::default()
    }

    /// The server process. Acknowledged writes survive a kill. An ensemble member only becomes
    /// ready while a majority is running.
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

    /// The server's fake wall clock.
    ///
    /// # Errors
    /// If the server was started without [`ZookeeperBuilder::own_clock`].
    pub fn clock(&self) -> Result<&WallClock> {
        self.clock
            .as_ref()
            .ok_or_else(|| ServerError::new("the server was started without `own_clock()`"))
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
}
