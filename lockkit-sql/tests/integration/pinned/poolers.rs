//! Compatibility with PgBouncer in transaction mode.

use conformance_tests::servers::{PgBouncer, Postgres};
use lockkit_core::{DistributedLock, Error, LockExt};

use super::helpers::{TTL, connect, request};
use crate::common::server::KEY;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_strategy_except_advisory_works_behind_a_pooler() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    for strategy in ["table", "version", "for-update"] {
        let strategy = format!("strategy={strategy}");
        let direct = connect(&server.url(), &strategy);
        let client = connect(&pooler.url(), &strategy);
        let guard = client.acquire(request()).await.unwrap();
        assert!(direct.try_acquire(KEY).await.unwrap().is_none(), "{strategy}");
        // Long enough to cover a renewal.
        tokio::time::sleep(TTL / 2).await;
        guard.release().await.unwrap();
        direct.acquire(request()).await.unwrap().release().await.unwrap();
    }

    let advisory = connect(&pooler.url(), "strategy=advisory");
    for error in [advisory.ping().await.unwrap_err(), advisory.acquire(KEY).await.unwrap_err()] {
        assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
        assert!(error.to_string().contains("`for-update`"), "{error}");
    }
    connect(&server.url(), "strategy=advisory").ping().await.unwrap();
}
