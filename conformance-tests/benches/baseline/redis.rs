//! The Redis baseline: `SET NX PX` and a compare-and-delete script, without fencing tokens or
//! release notifications. All tasks share one connection.

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::async_trait;
use conformance_tests::measure::{Baseline, BaselineClient};
use conformance_tests::servers::Redis;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Token};
use lockkit_redis::RedisLock;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Script, Value};

use crate::network::Endpoint;

const COMPARE_AND_DELETE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then \
                                  return redis.call('DEL', KEYS[1]) end return 0";

const TTL_MILLIS: u64 = 30_000;

/// A temporary server, or the external one at `LOCKKIT_URL_REDIS`.
pub(crate) struct Fixture {
    url: String,
    _local: Option<(Endpoint, Redis)>,
}

impl Fixture {
    pub(crate) fn new(round_trip: Option<Duration>) -> Self {
        if let Ok(url) = std::env::var("LOCKKIT_URL_REDIS") {
            return Self { url, _local: None };
        }
        let server = Redis::start().expect("failed to start Redis");
        let endpoint = Endpoint::new(server.address(), round_trip);
        Self { url: format!("redis://{}", endpoint.address), _local: Some((endpoint, server)) }
    }

    pub(crate) fn url(&self) -> String {
        self.url.clone()
    }

    /// Creates a lockkit client with the given URL query.
    pub(crate) fn lock(&self, parameters: &str) -> Arc<dyn DistributedLock> {
        let url = ConnectUrl::parse(&format!("{}?{parameters}", self.url)).expect("invalid URL");
        Arc::new(RedisLock::from_url(&url).expect("invalid URL"))
    }

    pub(crate) async fn baseline(&self) -> Arc<dyn Baseline> {
        let client = redis::Client::open(self.url.as_str()).expect("invalid URL");
        // The default response timeout is short enough for a busy machine to abort the run.
        let config =
            AsyncConnectionConfig::new().set_response_timeout(Some(Duration::from_secs(20)));
        let connection = client
            .get_multiplexed_async_connection_with_config(&config)
            .await
            .expect("failed to connect");
        Arc::new(RedisBaseline { connection, release: Script::new(COMPARE_AND_DELETE) })
    }
}

#[derive(Clone)]
struct RedisBaseline {
    connection: MultiplexedConnection,
    release: Script,
}

struct RedisClient {
    baseline: RedisBaseline,
    token: String,
}

#[async_trait]
impl Baseline for RedisBaseline {
    async fn open(&self) -> Box<dyn BaselineClient> {
        Box::new(RedisClient { baseline: self.clone(), token: String::new() })
    }
}

#[async_trait]
impl BaselineClient for RedisClient {
    async fn acquire(&mut self, key: &str) -> bool {
        self.token = Token::new().to_string();
        let mut set = redis::cmd("SET");
        set.arg(key).arg(&self.token).arg("NX").arg("PX").arg(TTL_MILLIS);
        let response: Value =
            set.query_async(&mut self.baseline.connection).await.expect("request failed");
        response == Value::Okay
    }

    async fn release(&mut self, key: &str) {
        let mut script = self.baseline.release.key(key);
        let freed: i64 = script
            .arg(&self.token)
            .invoke_async(&mut self.baseline.connection)
            .await
            .expect("request failed");
        assert_eq!(freed, 1, "the baseline lost a claim");
    }
}
