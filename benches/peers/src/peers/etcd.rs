//! The etcd locks that lockkit is compared with: a minimal lock (the baseline) and etcd's built-in
//! lock service.

use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{Client, Compare, CompareOp, LockOptions, PutOptions, Txn, TxnOp};

use crate::work::MAX_TASKS;
use crate::worker::{Cycle, Locker, pause};

async fn connect(address: &str) -> Client {
    Client::connect([address], None).await.expect("failed to connect")
}

/// Grants a lease and keeps it alive until the process exits. A task needs a live lease while it
/// waits for a lock as well as while it holds the lock.
async fn lease(client: &mut Client, ttl: Duration) -> i64 {
    let lease =
        client.lease_grant(ttl.as_secs() as i64, None).await.expect("lease grant failed").id();
    let (mut keeper, mut responses) =
        client.lease_keep_alive(lease).await.expect("keep-alive failed");
    tokio::spawn(async move {
        while keeper.keep_alive().await.is_ok() && responses.message().await.is_ok() {
            tokio::time::sleep(ttl / 3).await;
        }
    });
    lease
}

/// Acquires with a put-if-absent and releases with a delete. All tasks share one lease.
pub struct Baseline {
    client: Client,
    lease: i64,
}

impl Baseline {
    pub async fn new(address: &str, ttl: Duration) -> Self {
        let mut client = connect(address).await;
        let lease = lease(&mut client, ttl).await;
        Self { client, lease }
    }
}

#[async_trait]
impl Locker for Baseline {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let key = format!("baseline/{}", cycle.key);
        let mut client = self.client.clone();
        loop {
            let free = Compare::version(key.clone(), CompareOp::Equal, 0);
            let put = TxnOp::put(key.clone(), "", Some(PutOptions::new().with_lease(self.lease)));
            let txn = Txn::new().when([free]).and_then([put]);
            if client.txn(txn).await.expect("request failed").succeeded() {
                break;
            }
            pause().await;
        }
        cycle.hold(None).await;
        client.delete(key, None).await.expect("request failed").deleted() == 1
    }
}

/// The lock RPC. It identifies a holder by lease ID, so each task needs its own lease: two tasks
/// with the same lease would both acquire the lock.
pub struct LockRpc {
    client: Client,
    leases: Vec<i64>,
}

impl LockRpc {
    pub async fn new(address: &str, ttl: Duration) -> Self {
        let mut client = connect(address).await;
        let mut leases = Vec::new();
        for _ in 0..MAX_TASKS {
            leases.push(lease(&mut client, ttl).await);
        }
        Self { client, leases }
    }
}

#[async_trait]
impl Locker for LockRpc {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let mut client = self.client.clone();
        let options = LockOptions::new().with_lease(self.leases[cycle.task]);
        let Ok(lock) = client.lock(format!("rpc/{}", cycle.key), Some(options)).await else {
            return false;
        };
        cycle.hold(lock.header().map(|header| header.revision() as u64)).await;
        client.unlock(lock.key()).await.is_ok()
    }
}
