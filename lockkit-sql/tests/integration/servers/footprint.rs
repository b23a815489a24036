//! What a client costs the database that it shares with an application.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{PgBouncer, Postgres};
use futures_util::future::join_all;
use lockkit_core::LockExt;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Row as _};

use crate::common::server::*;

const ROWS: u64 = 20_000;

/// Vacuums the table while it is nearly empty, and returns how many rows 20 locks scan after it has grown.
async fn rows_scanned_after_a_vacuum(server: &Postgres, url: &str, strategy: &str) -> u64 {
    let table = format!("t{}", fastrand::u32(..));
    let lock = client(&format!("{url}?strategy={strategy}&table={table}&pool=1"));
    let cycles = async || {
        for n in 0..20 {
            let guard = grant(&lock, &format!("k{}", n % 2)).await;
            guard.extend().await.unwrap();
            guard.release().await.unwrap();
        }
    };
    cycles().await;
    server.sql(&format!("VACUUM ANALYZE {table}")).unwrap();
    cycles().await;

    let columns = match strategy {
        "table" => "0, '', 9e18, 0",
        "version" => "0, '', '', 0, 0",
        _ => "0, 0, now()",
    };
    let rows = format!("SELECT n::text::bytea, {columns} FROM generate_series(1, {ROWS}) AS n");
    server.sql(&format!("INSERT INTO {table} {rows}")).unwrap();
    cycles().await;

    // A session reports its statistics at the latest when it ends.
    assert!(lock.close(SHORT_TIMEOUT * 10).await);
    let others = "backend_type = 'client backend' AND pid <> pg_backend_pid()";
    let has_ended = || server.kill_connections(others).unwrap() == 0;
    eventually(SHORT_TIMEOUT * 20, "the sessions end", has_ended).await;
    let scanned = format!("SELECT seq_tup_read FROM pg_stat_user_tables WHERE relname = '{table}'");
    server.sql(&scanned).unwrap()[0].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_use_the_index_after_a_vacuum() {
    let server = Postgres::builder().set("autovacuum", "off").start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let direct = STRATEGIES.map(|strategy| (server.url(), strategy));
    for (url, strategy) in direct.into_iter().chain([(pooler.url(), "table")]) {
        let scanned = rows_scanned_after_a_vacuum(&server, &url, strategy).await;
        // A sweep of unused rows may read the table once.
        assert!(scanned < 2 * ROWS, "{url} {strategy}: {scanned} rows were scanned");
    }
}

/// The pooler has one server session, and passes it on without a reset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_planner_setting_leaks_through_a_pooler() {
    let server = Postgres::start().unwrap();
    for ignored in ["", "ignore_startup_parameters = options"] {
        let pooler =
            PgBouncer::start(&server, &format!("default_pool_size = 1\n{ignored}")).unwrap();
        warm_up(&client(&pooler.url()), generous_request(KEY)).await;

        let options: PgConnectOptions = pooler.url().parse().unwrap();
        let mut application = options.extra_float_digits(None).connect().await.unwrap();
        let query = "SELECT current_setting('enable_seqscan') || ' ' || current_setting('jit')";
        let row = sqlx::raw_sql(query).fetch_one(&mut application).await.unwrap();
        assert_eq!(row.get::<&str, _>(0), "on on");
    }
}

/// A scan looks very costly to a session that avoids scans, and compiling it would take long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_avoids_scans_compiles_no_statement() {
    let server = Postgres::start().unwrap();
    server
        .sql(
            "CREATE VIEW lockkit_claims_watermarks AS SELECT name::bytea, \
             (current_setting(name) = 'off')::int::bigint AS value \
             FROM unnest('{enable_seqscan,jit}'::text[]) AS name",
        )
        .unwrap();
    let lock = client(&format!("{}?op_timeout=10s", server.url()));
    let names = ["enable_seqscan", "jit"];
    assert_eq!(lock.administer().watermarks(&names).await.unwrap(), [1, 1]);
}

fn connections(db: &Db, user: &str) -> usize {
    let list = match db {
        Db::Postgres(_) => "SELECT 1 FROM pg_stat_activity WHERE usename",
        Db::MariaDb(_) => "SELECT 1 FROM information_schema.processlist WHERE user",
    };
    db.sql(&format!("{list} = '{user}'")).len()
}

fn client_of(db: &Db, user: &str, params: &str) -> lockkit_sql::SqlLock {
    db.sql(&match db {
        Db::Postgres(_) => format!("CREATE USER {user} SUPERUSER"),
        Db::MariaDb(_) => format!("CREATE USER {user}; GRANT ALL ON test.* TO {user}"),
    });
    let url = db.url().replace("postgres@", "root@").replace("root@", &format!("{user}@"));
    client(&format!("{url}?table={user}&op_timeout=10s&{params}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn an_idle_client_closes_all_connections_and_a_holder_keeps_two() {
    let dbs = Db::start_both();
    let mut idle = Vec::new();
    let mut holders = Vec::new();
    for db in &dbs {
        let holder = client_of(db, "holder", "ttl=1h");
        holders.push((db, holder.acquire(KEY).await.unwrap(), holder));
        for strategy in STRATEGIES {
            let user = format!("idle_{}", strategy.replace('-', "_"));
            let lock = client_of(db, &user, &format!("strategy={strategy}&ttl=1h"));
            // Two claims share each key, so that the client also listens for releases.
            let work = async |n| lock.with(format!("k{}", n / 2), |_| async {}).await.unwrap();
            join_all((0..8).map(work)).await;
            assert!(connections(db, &user) > 1);
            idle.push((db, user, lock));
        }
    }

    tokio::time::sleep(Duration::from_secs(240)).await;
    for (db, user, _) in &idle {
        eventually(Duration::from_secs(40), user, || connections(db, user) == 0).await;
    }
    for (db, guard, _) in &holders {
        assert_eq!(connections(db, "holder"), 2);
        guard.release().await.unwrap();
    }
    for (_, _, lock) in &idle {
        lock.try_acquire(KEY).await.unwrap().unwrap().release().await.unwrap();
    }
}
