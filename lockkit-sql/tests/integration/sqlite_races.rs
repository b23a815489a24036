//! Attempts that race with other connections to a SQLite file.

use std::time::Duration;

use lockkit_core::url::ConnectUrl;
use lockkit_core::{Deadline, DistributedLock, LockExt, Mode};
use lockkit_sql::SqliteLock;
use sqlx::Executor;

use crate::common::{OP_TIMEOUT, TempDb, contend, try_once};

fn client(db: &TempDb, strategy: &str) -> SqliteLock {
    let url = format!("sqlite:{}?op_timeout=20s&ttl=120s&strategy={strategy}", db.path.display());
    SqliteLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

#[tokio::test]
async fn a_row_that_is_deleted_between_the_read_and_the_write_is_not_busy() {
    let db = TempDb::new();
    let lock = client(&db, "version");
    lock.acquire("key").await.unwrap().release().await.unwrap();
    let mut cleanup = db.raw().await;
    cleanup.execute("BEGIN IMMEDIATE; DELETE FROM lockkit_versions").await.unwrap();
    let mut attempt = tokio::spawn(lock.try_acquire("key"));
    // SQLite does not report which connections are waiting for its write lock.
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut attempt).await.is_err());
    cleanup.execute("COMMIT").await.unwrap();
    assert!(attempt.await.unwrap().unwrap().is_some(), "a free key was reported as busy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_simultaneous_attempts_on_a_free_key_wins() {
    for strategy in ["table", "version"] {
        let db = TempDb::new();
        let clients = [(); 4].map(|()| client(&db, strategy));
        clients[0].ping().await.unwrap();
        for round in 0..10 {
            let key = format!("key:{}", round / 2);
            let attempts: tokio::task::JoinSet<_> =
                clients.iter().map(|lock| lock.try_acquire(&key)).collect();
            let guards: Vec<_> =
                attempts.join_all().await.into_iter().filter_map(Result::unwrap).collect();
            assert_eq!(guards.len(), 1, "{strategy}");
            guards[0].release().await.unwrap();
        }
    }
}

/// A client sweeps at its first release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sweep_spares_expired_keys_that_are_granted_during_it() {
    let db = TempDb::new();
    let lock = client(&db, "table");
    for round in 0..5 {
        let keys: Vec<_> = (0..8).map(|n| format!("{round}:{n}")).collect();
        for key in &keys {
            let mut expired = contend(&lock, key, Mode::Exclusive, 60_000);
            try_once(&mut expired).await.unwrap();
            expired.linger(Duration::ZERO, Deadline::after(OP_TIMEOUT)).await.unwrap();
        }
        let sweeper = client(&db, "table").acquire("sweeper").await.unwrap();

        let grants: tokio::task::JoinSet<_> = keys.iter().map(|key| lock.acquire(key)).collect();
        sweeper.release().await.unwrap();
        for guard in grants.join_all().await {
            guard.unwrap().extend().await.expect("the sweep deleted a claim");
        }
    }
}
