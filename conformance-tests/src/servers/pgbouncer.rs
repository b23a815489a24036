//! A connection pooler in front of a PostgreSQL server.

use std::net::{SocketAddr, TcpStream};

use super::account::Account;
use super::postgres::USER;
use super::{Launch, Postgres, Process, Program, Result, on_free_port, ports};

const POOLER: Program = Program { name: "pgbouncer", package: "pgbouncer" };

/// A `PgBouncer` process, in transaction pooling mode by default. It is killed on drop.
#[derive(Debug)]
pub struct PgBouncer {
    process: Process,
    port: u16,
}

impl PgBouncer {
    /// Starts a pooler for `server` and waits until it accepts connections. `settings` contains
    /// extra configuration lines, such as `pool_mode = session`.
    ///
    /// # Errors
    /// If `pgbouncer` is missing or fails to start. The error includes its output.
    pub fn start(server: &Postgres, settings: &str) -> Result<Self> {
        on_free_port(|port| {
            let launch = Launch::new(POOLER)?.account(Account::if_root(USER, POOLER)?)?;
            let text = format!(
                "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
                 listen_port = {port}\nunix_socket_dir =\nauth_type = trust\nauth_file = users\n\
                 pool_mode = transaction\n{settings}\n",
                server.port()
            );
            let launch =
                launch.file("configuration", text).file("users", format!("\"{USER}\" \"\""));
            let process = Process::start(launch.arg("configuration"), move || {
                Ok(TcpStream::connect(ports::loopback(port)).map(drop)?)
            })?;
            Ok(Self { process, port })
        })
    }

    /// The server process, which tests can pause, kill and restart.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        ports::loopback(self.port)
    }

    /// The URL of the database `postgres`, through the pooler.
    pub fn url(&self) -> String {
        format!("postgres://{USER}@{}/postgres", self.address())
    }
}
