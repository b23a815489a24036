//! The etcd baselines: a conditional put under an existing lease followed by a delete, and etcd's
//! built-in lock service. All tasks share one connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use conformance_tests::async_trait;
use conformance_tests::measure::{Baseline, BaselineClient};
use conformance_tests::servers::Etcd;
use etcd_client::{Client, Compare, CompareOp, LockOptions, PutOptions, Txn, TxnOp};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Token};
use lockkit_etcd::EtcdLock;

use crate::network::Endpoint;

/// Lease TTL in seconds. Baseline leases are never renewed, so it must exceed the run time.
const TTL: i64 = 600;

/// The number of leases to grant in advance. Must be at least the number of tasks in a round.
const LEASES: usize = 32;

/// A temporary server, or the external one at `LOCKKIT_URL_ETCD`.
pub(crate) struct Fixture {
    host: String,
    _local: Option<(Endpoint, Etcd)>,
}

/// How leases are allocated for the lock service.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LeaseScope {
    /// All tasks share one lease. Unusable under contention: etcd treats them as one holder.
    Shared,
    /// Each task has its own lease.
    PerTask,
    /// Each acquire grants a lease, and its release revokes it.
    PerLock,
}

impl Fixture {
    pub(crate) fn new(round_trip: Option<Duration>) -> Self {
        if let Ok(url) = std::env::var("LOCKKIT_URL_ETCD") {
            let host = url.trim_start_matches("etcd://").to_owned();
            return Self { host, _local: None };
        }
        let server = Etcd::start().expect("failed to start etcd");
        let endpoint = Endpoint::new(server.address(), round_trip);
        Self { host: endpoint.address.to_string(), _local: Some((endpoint, server)) }
    }

    pub(crate) fn url(&self) -> String {
        format!("etcd://{}", self.host)
    }

    pub(crate) fn lock(&self) -> Arc<dyn DistributedLock> {
        let url = ConnectUrl::parse(&format!("etcd://{}?prefix=baseline:", self.host));
        Arc::new(EtcdLock::from_url(&url.expect("invalid URL")).expect("invalid URL"))
    }

    async fn client(&self) -> Client {
        Client::connect([&self.host], None).await.expect("failed to connect")
    }

    pub(crate) async fn baseline(&self) -> Arc<dyn Baseline> {
        let client = self.client().await;
        let lease = grant(&client).await;
        Arc::new(DirectBaseline { client, lease })
    }

    pub(crate) async fn service(&self, scope: LeaseScope) -> Arc<dyn Baseline> {
        let client = self.client().await;
        let mut leases = Vec::new();
        for _ in 0..LEASES {
            leases.push(grant(&client).await);
        }
        Arc::new(ServiceBaseline { client, scope, leases, next: AtomicUsize::new(0) })
    }
}

async fn grant(client: &Client) -> i64 {
    client.lease_client().grant(TTL, None).await.expect("lease grant failed").id()
}

struct DirectBaseline {
    client: Client,
    lease: i64,
}

struct DirectClient {
    client: Client,
    lease: i64,
}

#[async_trait]
impl Baseline for DirectBaseline {
    async fn open(&self) -> Box<dyn BaselineClient> {
        Box::new(DirectClient { client: self.client.clone(), lease: self.lease })
    }
}

#[async_trait]
impl BaselineClient for DirectClient {
    async fn acquire(&mut self, key: &str) -> bool {
        let put = PutOptions::new().with_lease(self.lease);
        let range_start = format!("{key}/");
        let range_end = format!("{key}0");
        let is_free = Compare::version(range_start, CompareOp::Equal, 0).with_range(range_end);
        let create = Txn::new().when([is_free]).and_then([TxnOp::put(
            claim_key(key, self.lease),
            Token::new().to_string(),
            Some(put),
        )]);
        self.client.txn(create).await.expect("request failed").succeeded()
    }

    async fn release(&mut self, key: &str) {
        let claim_key = claim_key(key, self.lease);
        let deleted = self.client.delete(claim_key, None).await.expect("request failed").deleted();
        assert_eq!(deleted, 1, "the baseline lost a claim");
    }
}

/// Returns the etcd key that represents a holder. It follows the layout of `etcdctl lock` and
/// etcd's Go mutex, which any compatible client must use. The lock is free when no etcd key starts
/// with `{key}/`.
fn claim_key(key: &str, lease: i64) -> String {
    format!("{key}/{lease:x}")
}

struct ServiceBaseline {
    client: Client,
    scope: LeaseScope,
    leases: Vec<i64>,
    next: AtomicUsize,
}

struct ServiceClient {
    client: Client,
    scope: LeaseScope,
    lease: i64,
    held: Vec<u8>,
}

#[async_trait]
impl Baseline for ServiceBaseline {
    async fn open(&self) -> Box<dyn BaselineClient> {
        let index = match self.scope {
            LeaseScope::PerTask => self.next.fetch_add(1, Ordering::Relaxed) % LEASES,
            _ => 0,
        };
        let client = self.client.clone();
        let lease = self.leases[index];
        Box::new(ServiceClient { client, scope: self.scope, lease, held: Vec::new() })
    }
}

#[async_trait]
impl BaselineClient for ServiceClient {
    async fn acquire(&mut self, key: &str) -> bool {
        if let LeaseScope::PerLock = self.scope {
            self.lease = grant(&self.client).await;
        }
        let options = LockOptions::new().with_lease(self.lease);
        let mut service = self.client.lock_client();
        self.held = service.lock(key, Some(options)).await.expect("request failed").key().to_vec();
        true
    }

    async fn release(&mut self, _key: &str) {
        let mut service = self.client.lock_client();
        service.unlock(std::mem::take(&mut self.held)).await.expect("request failed");
        if let LeaseScope::PerLock = self.scope {
            self.client.lease_client().revoke(self.lease).await.expect("request failed");
        }
    }
}
