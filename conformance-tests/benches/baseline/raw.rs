//! The baselines: a store's raw commands for one acquire and release.
//!
//! A backend's own baseline, which `lockkit compare` uses, serves where it can. On etcd and the SQL
//! servers it passes through lockkit's pool or background runtime, and in memory it is the backend
//! itself. It would hide part of lockkit's cost there, so those stores use their driver directly.

use std::collections::HashMap;
use std::sync::Arc;

use conformance_tests::async_trait;
use etcd_client::{Client, Compare, CompareOp, PutOptions, Txn, TxnOp};
use lockkit_core::{Baseline, DistributedLock, Key, Token};
use sqlx::{Connection, Executor, MySqlConnection, PgConnection};
use tokio::sync::Mutex;

use crate::store;

/// A minimal lock, without waiting, renewal or events.
#[async_trait]
pub(crate) trait RawLock: Send + Sync {
    /// Acquires and releases `key`, which only the task with the index `task` uses.
    async fn cycle(&self, task: usize, key: Key);
}

/// Connects the baseline of `backend`, for up to `tasks` concurrent tasks.
pub(crate) async fn open(backend: &str, url: &str, tasks: usize) -> Arc<dyn RawLock> {
    match backend {
        "memory" => Arc::new(Map::default()),
        "etcd" => Arc::new(Etcd::connect(url).await),
        "postgres" => {
            let mut connections = connect::<PgConnection>(url, tasks).await;
            connections[0].get_mut().execute(POSTGRES_SCHEMA).await.expect(FAILED);
            Arc::new(connections)
        }
        "mysql" => {
            let mut connections = connect::<MySqlConnection>(url, tasks).await;
            connections[0].get_mut().execute(MYSQL_SCHEMA).await.expect(FAILED);
            Arc::new(connections)
        }
        _ => Arc::new(BuiltIn(store::clients(url, 1).remove(0))),
    }
}

const FAILED: &str = "a request of the baseline failed";

struct BuiltIn(Arc<dyn DistributedLock>);

#[async_trait]
impl RawLock for BuiltIn {
    async fn cycle(&self, _: usize, key: Key) {
        Baseline::of(&self.0, &key).await.expect(FAILED);
    }
}

/// Maps each held key to its claim token.
type Map = std::sync::Mutex<HashMap<Key, Token>>;

#[async_trait]
impl RawLock for Map {
    async fn cycle(&self, _: usize, key: Key) {
        self.lock().expect("mutex poisoned").insert(key.clone(), Token::new());
        self.lock().expect("mutex poisoned").remove(&key);
    }
}

/// A conditional put under an existing lease, then a delete. All tasks share one connection.
struct Etcd {
    client: Client,
    lease: i64,
}

impl Etcd {
    /// The lease is never renewed, so it must outlast the run.
    const TTL_SECONDS: i64 = 600;

    async fn connect(url: &str) -> Self {
        let host = url.trim_start_matches("etcd://");
        let mut client = Client::connect([host], None).await.expect(FAILED);
        let lease = client.lease_grant(Self::TTL_SECONDS, None).await.expect(FAILED).id();
        Self { client, lease }
    }
}

#[async_trait]
impl RawLock for Etcd {
    /// Follows the layout of `etcdctl lock`: the lock is free if no etcd key starts with `KEY/`.
    async fn cycle(&self, _: usize, key: Key) {
        let key = key.as_str();
        let claim = format!("{key}/{:x}", self.lease);
        let is_free = Compare::version(format!("{key}/"), CompareOp::Equal, 0);
        let on_lease = PutOptions::new().with_lease(self.lease);
        let create = Txn::new()
            .when([is_free.with_range(format!("{key}0"))])
            .and_then([TxnOp::put(claim.clone(), Token::new().to_string(), Some(on_lease))]);

        let mut store = self.client.kv_client();
        assert!(store.txn(create).await.expect(FAILED).succeeded(), "{key} is busy");
        store.delete(claim, None).await.expect(FAILED);
    }
}

/// One connection for each task.
type Connections<C> = Vec<Mutex<C>>;

async fn connect<C: Connection>(url: &str, tasks: usize) -> Connections<C> {
    let mut connections = Vec::new();
    for _ in 0..tasks {
        connections.push(Mutex::new(C::connect(url).await.expect(FAILED)));
    }
    connections
}

const POSTGRES_SCHEMA: &str = "CREATE SEQUENCE baseline_fence; \
    CREATE TABLE baseline_claims (name bytea PRIMARY KEY, token bytea, fence bigint, ends timestamptz)";

#[async_trait]
impl RawLock for Connections<PgConnection> {
    async fn cycle(&self, task: usize, key: Key) {
        const ACQUIRE: &str = "INSERT INTO baseline_claims AS f \
            VALUES ($1, $2, nextval('baseline_fence'), clock_timestamp() + interval '30 s') \
            ON CONFLICT (name) DO UPDATE SET token = EXCLUDED.token, fence = EXCLUDED.fence, \
            ends = EXCLUDED.ends WHERE f.ends <= clock_timestamp() RETURNING fence";
        const RELEASE: &str =
            "UPDATE baseline_claims SET ends = '-infinity' WHERE name = $1 AND token = $2";

        let mut connection = self[task].lock().await;
        let token = Token::new();
        for statement in [ACQUIRE, RELEASE] {
            let query = sqlx::query(statement).bind(key.as_str().as_bytes());
            let result = query.bind(&token.as_bytes()[..]).execute(&mut *connection).await;
            assert!(result.expect(FAILED).rows_affected() > 0, "{key} is busy");
        }
    }
}

const MYSQL_SCHEMA: &str = "CREATE TABLE baseline_claims \
    (name VARBINARY(512) PRIMARY KEY, token VARBINARY(16), fence BIGINT, ends DATETIME(6))";

#[async_trait]
impl RawLock for Connections<MySqlConnection> {
    async fn cycle(&self, task: usize, key: Key) {
        const ACQUIRE: &str = "INSERT INTO baseline_claims \
            VALUES (?, ?, LAST_INSERT_ID(1), UTC_TIMESTAMP(6) + INTERVAL 30 SECOND) \
            ON DUPLICATE KEY UPDATE \
            fence = IF(ends <= UTC_TIMESTAMP(6), LAST_INSERT_ID(fence + 1), fence), \
            token = IF(ends <= UTC_TIMESTAMP(6), VALUES(token), token), \
            ends = IF(ends <= UTC_TIMESTAMP(6), VALUES(ends), ends)";
        const RELEASE: &str =
            "UPDATE baseline_claims SET ends = '1970-01-01' WHERE name = ? AND token = ?";

        let mut connection = self[task].lock().await;
        let token = Token::new();
        for statement in [ACQUIRE, RELEASE] {
            let query = sqlx::query(statement).bind(key.as_str().as_bytes());
            let result = query.bind(&token.as_bytes()[..]).execute(&mut *connection).await;
            assert!(result.expect(FAILED).rows_affected() > 0, "{key} is busy");
        }
    }
}
