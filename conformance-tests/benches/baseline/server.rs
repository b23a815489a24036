//! Starts the store that a benchmark measures.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use conformance_tests::servers::{
    Etcd, Framing, MariaDb, Postgres, Proxy, Redis, Toward, Zookeeper,
};

/// A store. Dropping it stops or deletes the store, unless that is external.
pub(crate) struct Server {
    pub(crate) url: String,
    _resources: Box<dyn Send>,
}

impl Server {
    /// Starts `backend`, behind a proxy if there is a `round_trip` to add. `dir` is for SQLite.
    pub(crate) fn start(backend: &str, round_trip: Option<Duration>, dir: Option<&str>) -> Self {
        const FAILED: &str = "failed to start the server";

        if let Some(url) = external_url(backend) {
            return Self { url, _resources: Box::new(()) };
        }
        let (url, address, server): (_, _, Box<dyn Send>) = match backend {
            "memory" => return Self { url: "memory:".to_owned(), _resources: Box::new(()) },
            "sqlite" => return Self::sqlite(dir),
            "redis" => {
                let server = Redis::start().expect(FAILED);
                (format!("redis://{}", server.address()), server.address(), Box::new(server))
            }
            "etcd" => {
                let server = Etcd::start().expect(FAILED);
                (format!("etcd://{}", server.address()), server.address(), Box::new(server))
            }
            "zookeeper" => {
                let server = Zookeeper::start().expect(FAILED);
                (format!("zk://{}", server.address()), server.address(), Box::new(server))
            }
            // The SQL servers flush every commit, as in production.
            "postgres" => {
                let server = Postgres::builder().set("fsync", "on").start().expect(FAILED);
                (server.url(), server.address(), Box::new(server))
            }
            _ => {
                let builder = MariaDb::builder().set("innodb-flush-log-at-trx-commit", 1);
                let server = builder.start().expect(FAILED);
                (server.url(), server.address(), Box::new(server))
            }
        };
        let server = Self { url, _resources: server };
        match round_trip {
            Some(round_trip) => server.delayed(address, round_trip),
            None => server,
        }
    }

    fn sqlite(dir: Option<&str>) -> Self {
        let parent = dir.map_or_else(std::env::temp_dir, PathBuf::from);
        let dir = tempfile::Builder::new().prefix("lockkit-baseline-").tempdir_in(parent);
        let dir = dir.expect("failed to create a temporary directory");
        let url = format!("sqlite:{}", dir.path().join("locks.db").display());
        Self { url, _resources: Box::new(dir) }
    }

    fn delayed(self, address: SocketAddr, round_trip: Duration) -> Self {
        let proxy = Proxy::start_framed(address, Framing::Raw).expect("failed to start a proxy");
        proxy.delay(Toward::Both, round_trip / 2);
        let url = self.url.replace(&address.to_string(), &proxy.address().to_string());
        Self { url, _resources: Box::new((proxy, self)) }
    }
}

/// Returns the server that a variable such as `LOCKKIT_URL_REDIS` selects.
pub(crate) fn external_url(backend: &str) -> Option<String> {
    if !matches!(backend, "redis" | "etcd" | "zookeeper") {
        return None;
    }
    std::env::var(format!("LOCKKIT_URL_{}", backend.to_uppercase())).ok()
}
