//! Selects and starts the stores of the load benchmarks, `hot-key` and `held`.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Memory};
use lockkit_etcd::EtcdLock;
use lockkit_redis::RedisLock;
use lockkit_sql::{SqlLock, SqliteLock};
use lockkit_zk::ZkLock;

use crate::server::Server;

const BACKENDS: [&str; 7] = ["memory", "sqlite", "redis", "etcd", "zookeeper", "postgres", "mysql"];

pub(crate) const SQL_STRATEGIES: [&str; 4] = ["table", "version", "for-update", "advisory"];

const SQLITE_STRATEGIES: [&str; 2] = ["table", "version"];

/// The command line of a load benchmark.
#[derive(Default)]
pub(crate) struct Options {
    backends: Vec<&'static str>,
    strategies: Vec<&'static str>,
    /// Additional URL parameters, such as `fair=true`.
    params: Option<String>,
    dir: Option<String>,
    pub(crate) duration: Option<Duration>,
    pub(crate) locks: Option<usize>,
}

/// One backend with one strategy.
pub(crate) struct Store {
    pub(crate) name: String,
    pub(crate) url: String,
}

impl Options {
    /// Parses the arguments that follow the benchmark's name.
    pub(crate) fn parse(args: &[String]) -> Result<Self, String> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or_else(|| format!("`{arg}` needs a value"));
            let number = |text: &String| {
                let number = text.parse().ok().filter(|number: &u32| *number > 0);
                number.ok_or_else(|| format!("`{arg}` needs a positive integer"))
            };
            let among = |names: &[&'static str]| names.iter().copied().find(|name| name == arg);
            match (arg.as_str(), among(&BACKENDS), among(&SQL_STRATEGIES)) {
                (_, Some(backend), _) => options.backends.push(backend),
                (_, _, Some(strategy)) => options.strategies.push(strategy),
                ("--params", ..) => options.params = Some(value()?.clone()),
                ("--dir", ..) => options.dir = Some(value()?.clone()),
                ("--locks", ..) => options.locks = Some(number(value()?)? as usize),
                ("--seconds", ..) => {
                    options.duration = Some(Duration::from_secs(number(value()?)?.into()));
                }
                // The caller applies this flag.
                ("--in-memory", ..) => {}
                _ => {
                    let names = [&BACKENDS[..], &SQL_STRATEGIES].concat().join(", ");
                    return Err(format!("unknown argument `{arg}`; expected any of: {names}"));
                }
            }
        }
        if options.backends.is_empty() {
            options.backends = BACKENDS.to_vec();
        }
        Ok(options)
    }

    /// Runs `measure` on each selected backend and strategy. Each gets a new server, so that it is
    /// not slowed down by the claims that an earlier measurement left behind.
    pub(crate) async fn for_each_store(&self, measure: impl AsyncFn(&Store)) {
        for &backend in &self.backends {
            for strategy in self.strategies_of(backend) {
                let server = Server::start(backend, None, self.dir.as_deref());
                let strategy = strategy.map(|strategy| format!("strategy={strategy}"));
                let params: Vec<_> = strategy.into_iter().chain(self.params.clone()).collect();
                let params = params.join("&");
                let name = with_params(backend, &params);
                let url = with_params(&server.url, &params);
                measure(&Store { name, url }).await;
            }
        }
    }

    /// Returns a single `None` for a backend that has no strategies.
    fn strategies_of(&self, backend: &str) -> Vec<Option<&'static str>> {
        let supported: &[&'static str] = match backend {
            "postgres" | "mysql" => &SQL_STRATEGIES,
            "sqlite" => &SQLITE_STRATEGIES,
            _ => return vec![None],
        };
        let selected = |name: &&str| self.strategies.is_empty() || self.strategies.contains(name);
        supported.iter().copied().filter(selected).map(Some).collect()
    }
}

pub(crate) fn with_params(url: &str, params: &str) -> String {
    match params {
        "" => url.to_owned(),
        _ if url.contains('?') => format!("{url}&{params}"),
        _ => format!("{url}?{params}"),
    }
}

/// Creates `count` clients of the store at `url`, each with its own connections.
pub(crate) fn clients(url: &str, count: usize) -> Vec<Arc<dyn DistributedLock>> {
    let url = ConnectUrl::parse(url).expect("invalid URL");
    if url.scheme() == "memory" {
        let store = Memory::from_url(&url).expect("invalid URL");
        return (0..count).map(|_| Arc::new(store.another_client()) as _).collect();
    }
    let client = || -> lockkit_core::Result<Arc<dyn DistributedLock>> {
        Ok(match url.scheme() {
            "sqlite" => Arc::new(SqliteLock::from_url(&url)?),
            "postgres" | "mysql" => Arc::new(SqlLock::from_url(&url)?),
            "etcd" => Arc::new(EtcdLock::from_url(&url)?),
            "zk" => Arc::new(ZkLock::from_url(&url)?),
            _ => Arc::new(RedisLock::from_url(&url)?),
        })
    };
    (0..count).map(|_| client().expect("invalid URL")).collect()
}
