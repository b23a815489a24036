//! Redis configurations: four single-server variants, Sentinel, Cluster and Redlock. Each case has
//! its own key prefix.

mod sentinel;
mod start;
mod tcp;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::histories::Fault;
use conformance_tests::servers::{self, Started};
use conformance_tests::{MidRunFault, Subject, async_trait};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Result};
use lockkit_redis::RedisLock;

use crate::faults::{Faults, redis as faults};
use crate::leftovers::poll_leftovers;

pub(crate) struct RedisBackend {
    name: &'static str,
    start: fn() -> servers::Result<Started>,
    midway: Option<MidRunFault>,
    /// Lists the keys and channels under the URL's prefix.
    find_leftovers: fn(&ConnectUrl) -> servers::Result<Vec<String>>,
    concurrency: usize,
    short_ttl: Duration,
    /// `None` skips the chaos test, for configurations in which it would add no coverage.
    faults: Option<Faults>,
}

const fn with_defaults(
    name: &'static str,
    start: fn() -> servers::Result<Started>,
) -> RedisBackend {
    let short_ttl = Duration::from_millis(900);
    RedisBackend {
        name,
        start,
        midway: None,
        find_leftovers: tcp::find_leftovers,
        concurrency: 10,
        short_ttl,
        faults: None,
    }
}

pub(crate) static ALL: [RedisBackend; 7] = [
    RedisBackend { faults: Some(faults::standalone), ..with_defaults("redis", start::standalone) },
    RedisBackend {
        faults: Some(faults::cluster),
        ..with_defaults("redis-cluster", start::cluster)
    },
    RedisBackend { faults: Some(faults::standalone), ..with_defaults("redis-fair", start::fair) },
    with_defaults("redis-hash", start::hash),
    sentinel::SENTINEL,
    // A TLS handshake takes several round trips, and is slow when many clients connect at once.
    RedisBackend {
        find_leftovers: tls::find_leftovers,
        concurrency: 4,
        short_ttl: Duration::from_millis(1200),
        ..with_defaults("redis-tls", start::tls)
    },
    RedisBackend { faults: Some(faults::redlock), ..with_defaults("redlock", start::redlock) },
];

#[async_trait]
impl Subject for RedisBackend {
    fn name(&self) -> &'static str {
        self.name
    }

    fn start(&self) -> servers::Result<Option<Started>> {
        (self.start)().map(Some)
    }

    fn concurrency(&self) -> usize {
        self.concurrency
    }

    fn short_ttl(&self) -> Duration {
        self.short_ttl
    }

    fn midway(&self) -> Option<MidRunFault> {
        self.midway
    }

    fn faults<'a>(&self, started: &'a Started, _: &ConnectUrl) -> Vec<Fault<'a>> {
        self.faults.map_or_default(|faults| faults(started, ""))
    }

    /// Sentinel and Cluster clients discover server addresses at run time.
    fn has_fixed_addresses(&self) -> bool {
        !["redis-sentinel", "redis-cluster"].contains(&self.name)
    }

    fn has_chaos_test(&self) -> bool {
        self.faults.is_some()
    }

    fn has_connect_timeout(&self) -> bool {
        true
    }

    fn supports_migration(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(RedisLock::from_url(url)?))
    }

    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        poll_leftovers(|| async { (self.find_leftovers)(url) }).await
    }
}

/// Returns the prefix of a case's keys and channels.
fn prefix(url: &ConnectUrl) -> servers::Result<String> {
    let prefix = url.clone().into_params().text_or_empty("prefix");
    prefix.ok_or_else(|| servers::ServerError::new("each case needs a `prefix` of its own"))
}
