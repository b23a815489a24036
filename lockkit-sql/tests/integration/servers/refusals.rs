//! A client grants no lock on a deployment that admits two holders without any failure.

use std::time::{Duration, Instant};

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres, Toward};
use futures_util::future::join_all;
use lockkit_core::{
    Claim, Deadline, DistributedLock, Error, JobOutcome, Key, LockExt, Mode, Resumption,
};
use lockkit_sql::SqlLock;

use super::hosts::{client_of, has_warning};
use crate::common::server::*;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PARAMS: &str = "op_timeout=10s";
const DAY: Duration = Duration::from_hours(24);

/// The strategies whose locks are in their table, with its default name.
const TABLE_STRATEGIES: [(&str, &str); 3] =
    [("table", "lockkit_claims"), ("version", "lockkit_versions"), ("for-update", "lockkit_rows")];

fn is_refusal(error: &Error, check: &str) -> bool {
    matches!(error, Error::Configuration(_))
        && error.to_string().contains(&format!("`acknowledge={check}`"))
}

/// Checks that the first attempt is refused, and that connecting succeeds with a warning.
async fn assert_refused(lock: &SqlLock, check: &str) {
    let error = lock.try_acquire("refused").await.expect_err("the client was not refused");
    assert!(is_refusal(&error, check), "{error}");
    assert!(connect_warnings(lock).await.contains(&format!("[{check}]")));
}

async fn assert_grants(lock: &SqlLock) {
    grant(lock, "granted").await.release().await.unwrap();
}

/// Waits until the client is refused, or until it no longer is.
async fn await_refusal(lock: &SqlLock, check: &str, is_refused: bool) {
    let start = Instant::now();
    loop {
        match lock.try_acquire("polled").await {
            Ok(Some(_)) if !is_refused => return,
            Err(error) if is_refused && is_refusal(&error, check) => return,
            other => assert!(start.elapsed() < WAIT_TIMEOUT, "no change of the refusal: {other:?}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Lists lockkit's tables and sequences.
fn relations(db: &Db) -> Vec<String> {
    db.sql(match db {
        Db::Postgres(_) => {
            "SELECT relnamespace::regnamespace || '.' || relname FROM pg_class \
             WHERE relname LIKE 'lockkit%' AND relkind IN ('r', 'S') ORDER BY 1"
        }
        Db::MariaDb(_) => "SHOW TABLES LIKE 'lockkit%'",
    })
}

fn set_read_only(db: &Db) {
    match db {
        Db::Postgres(server) => server.reconfigure("default_transaction_read_only", "on").unwrap(),
        Db::MariaDb(server) => drop(server.sql("SET GLOBAL read_only = 1").unwrap()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_primaries_are_refused_until_one_is_read_only() {
    for (first, second) in Db::start_both().into_iter().zip(Db::start_both()) {
        let open = |params: &str| {
            client_of(&first, &[first.address(), second.address()], &format!("{PARAMS}&{params}"))
        };
        let locks = STRATEGIES.map(|strategy| open(&format!("strategy={strategy}")));
        let key = Key::new(KEY).unwrap();
        for lock in &locks {
            assert_refused(lock, "separate-stores").await;
            let job = lock.once_per(KEY, DAY, |_| async { Ok::<_, Error>(()) }).await;
            assert!(is_refusal(&job.unwrap_err(), "separate-stores"));
        }
        assert!(connect_warnings(&open("")).await.contains("[separate-stores]"));
        assert!(open("").inspect(&key).await.unwrap().is_none());
        assert!(
            open("").administer().raise_watermark(&key, 1).await.is_err(),
            "a refused client wrote"
        );
        assert!(
            format!("{:?}", open("").administer().servers().await.unwrap())
                .contains("accept writes")
        );
        assert_eq!(
            [relations(&first), relations(&second)].concat(),
            [""; 0],
            "a refused client wrote"
        );

        assert_grants(&open("acknowledge=separate-stores")).await;
        set_read_only(&second);
        for lock in &locks {
            await_refusal(lock, "separate-stores", false).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_host_neither_refuses_a_client_nor_hides_a_second_primary() {
    let [first, second] = [(); 2].map(|()| Db::Postgres(Postgres::start().unwrap()));
    let (silent, _) = second.start_proxy();
    silent.blackhole(Toward::Server);
    let params = "op_timeout=60s&connect_timeout=60s";

    let lock = client_of(&first, &[first.address(), silent.address()], params);
    let granted = tokio::time::timeout(WAIT_TIMEOUT / 4, lock.try_acquire(KEY)).await;
    assert!(granted.expect("the client waited for the unresponsive host").unwrap().is_some());

    let lock = client_of(&first, &[first.address(), silent.address(), second.address()], params);
    assert_refused(&lock, "separate-stores").await;
    second.process().kill().unwrap();
    await_refusal(&lock, "separate-stores", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_refusal_costs_no_lock_and_no_job_record() {
    for (first, second) in Db::start_both().into_iter().zip(Db::start_both()) {
        let (slow, _) = second.start_proxy();
        slow.delay_handshakes(Duration::from_secs(2));
        let lock = client_of(&first, &[first.address(), slow.address()], PARAMS);
        let guard = grant(&lock, "held").await;
        let job = lock.once_per(KEY, DAY, |_| async {
            await_refusal(&lock, "separate-stores", true).await;
            first.kill_all_connections();
            Ok::<_, Error>(())
        });
        assert_eq!(job.await.expect("the refusal cost the job"), JobOutcome::Ran(()));
        assert!(lock.last_success(&Key::new(KEY).unwrap()).await.unwrap().is_some());
        guard.extend().await.expect("the refusal cost the lock");
        guard.release().await.unwrap();
        assert!(first.client(PARAMS).try_acquire("held").await.unwrap().is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_client_resumes_a_claim_and_repeats_its_check_once_per_second() {
    let [first, second] = [(); 2].map(|()| Db::Postgres(Postgres::start().unwrap()));
    let (counted, _) = second.start_proxy();
    let lock = client_of(&first, &[first.address(), counted.address()], PARAMS);
    let start = Instant::now();
    for _ in 0..50 {
        lock.try_acquire(KEY).await.unwrap_err();
    }
    assert!(counted.total() <= start.elapsed().as_secs() + 1, "{} checks", counted.total());

    let guard = grant(&first.client(PARAMS), KEY).await;
    let claim = Claim::new(Key::new(KEY).unwrap(), Mode::Exclusive, DAY);
    let resumed = lock.contend(claim).resume(&[guard.token()], Deadline::after(WAIT_TIMEOUT)).await;
    assert!(matches!(resumed, Ok(Resumption::Resumed { .. })), "{resumed:?}");
}

/// Starts a server whose users `web` and `cron` each own the schema of their name.
fn with_user_schemas() -> Db {
    let db = Db::Postgres(Postgres::start().unwrap());
    for user in ["web", "cron"] {
        db.sql(&format!("CREATE USER {user}; CREATE SCHEMA AUTHORIZATION {user}"));
    }
    db
}

fn login(url: &str, user: &str, params: &str) -> SqlLock {
    client(&format!("{}?{PARAMS}&{params}", url.replace("postgres@", &format!("{user}@"))))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_oldest_table_of_the_default_search_path_may_be_used() {
    let db = with_user_schemas();
    for (strategy, table) in TABLE_STRATEGIES {
        let open = |user: &str, params: &str| {
            login(&db.url(), user, &format!("strategy={strategy}&{params}"))
        };
        assert_grants(&open("web", "")).await;
        let created = relations(&db);
        // The second would create its table in `public`.
        for user in ["cron", "postgres"] {
            assert_refused(&open(user, ""), "duplicate-table").await;
        }
        assert_eq!(relations(&db), created, "a refused client created a table");

        assert_grants(&open("cron", "acknowledge=duplicate-table")).await;
        assert_grants(&open("web", "")).await;
        let newer = open("cron", "");
        assert_refused(&newer, "duplicate-table").await;
        assert!(has_warning(&newer, "`schema=web`"));
        db.sql(&format!("DROP TABLE web.{table}"));
        await_refusal(&newer, "duplicate-table", false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_who_start_together_create_one_table() {
    let db = with_user_schemas();
    let Db::Postgres(server) = &db else { unreachable!() };
    // The pooler keeps this setting, so that a check could read an outdated snapshot.
    server.reconfigure("default_transaction_isolation", "repeatable read").unwrap();
    let route = |user| {
        format!("{user} = host=127.0.0.1 port={} dbname=postgres user={user}", server.port())
    };
    let routes = format!("[databases]\n{}\n{}", route("web"), route("cron"));
    let pooler = PgBouncer::start(server, &routes).unwrap();
    // This keeps each creation uncommitted while the other one begins.
    db.sql(
        "CREATE FUNCTION pause() RETURNS event_trigger LANGUAGE plpgsql \
         AS 'BEGIN PERFORM pg_sleep(0.1); END'; \
         CREATE EVENT TRIGGER pause ON ddl_command_end EXECUTE PROCEDURE pause()",
    );
    for table in ["lockkit_direct", "lockkit_pooled"] {
        let locks = ["web", "cron"].map(|user| match table {
            "lockkit_direct" => login(&db.url(), user, &format!("table={table}")),
            _ => client(&format!(
                "postgres://postgres@{}/{user}?{PARAMS}&table={table}",
                pooler.address()
            )),
        });
        let results = join_all(locks.iter().map(|lock| lock.try_acquire(KEY))).await;
        let mut created = relations(&db);
        created.retain(|name| name.ends_with(table) || name.ends_with(&format!("{table}_fence")));
        assert_eq!(created.len(), 2, "not exactly one table and its sequence: {created:?}");
        let errors: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
        assert!(matches!(errors[..], [one] if is_refusal(one, "duplicate-table")), "{results:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chosen_and_shared_schemas_are_not_refused() {
    let db = with_user_schemas();
    db.sql("CREATE SCHEMA tenant; GRANT ALL ON SCHEMA tenant TO PUBLIC");
    let cases = [
        [("web", ""), ("cron", "schema=cron")],
        [("web", ""), ("cron", "search_path=cron")],
        [("web", "schema=tenant"), ("cron", "")],
        [("postgres", "schema=web"), ("postgres", "")],
        [("web", "strategy=advisory"), ("cron", "strategy=advisory")],
    ];
    for (index, clients) in cases.into_iter().enumerate() {
        for (user, params) in clients {
            assert_grants(&login(&db.url(), user, &format!("table=t{index}&{params}"))).await;
        }
    }

    assert_grants(&db.client(PARAMS)).await;
    db.sql("GRANT ALL ON lockkit_claims, lockkit_claims_fence TO web, cron");
    let _guard = grant(&login(&db.url(), "web", ""), KEY).await;
    assert!(login(&db.url(), "cron", "").try_acquire(KEY).await.unwrap().is_none());

    db.sql("ALTER ROLE web SET search_path = web");
    for user in ["web", "cron"] {
        assert_grants(&login(&db.url(), user, "table=by_role")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mysql_table_needs_its_unique_key_and_no_auto_increment() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    db.sql("CREATE USER app");
    for strategy in STRATEGIES {
        let table = strategy.replace('-', "_") + "_locks";
        let key = if matches!(strategy, "table" | "version") { "name" } else { "name, part" };
        let params = format!("{PARAMS}&strategy={strategy}&table={table}");
        let open = || client(&format!("{}?{params}", db.url().replace("root@", "app@")));
        assert_grants(&db.client(&params)).await;
        db.sql(&format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO app"));
        let alter = |change: &str| db.sql(&format!("ALTER TABLE {table} {change}"));

        alter(&format!("DROP PRIMARY KEY, ADD UNIQUE KEY one ({key}), ADD KEY (name)"));
        assert_grants(&open()).await;
        alter("ADD id BIGINT AUTO_INCREMENT PRIMARY KEY");
        assert_refused(&open(), "table-definition").await;
        alter(&format!("DROP KEY one, MODIFY id BIGINT, ADD UNIQUE KEY wide ({key}, id)"));
        assert_refused(&open(), "table-definition").await;
        alter("DROP KEY wide, DROP id");
        let lock = open();
        // Most of these attempts get a connection that skips its check.
        let keys: Vec<_> = (0..16).map(|n| n.to_string()).collect();
        for result in join_all(keys.iter().map(|key| lock.try_acquire(key.as_str()))).await {
            let error = result.expect_err("the client was not refused");
            assert!(is_refusal(&error, "table-definition"), "{error}");
        }

        alter(&format!("ADD PRIMARY KEY ({key})"));
        await_refusal(&lock, "table-definition", false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_without_transactions_is_refused_for_row_locks() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    for (strategy, table) in TABLE_STRATEGIES {
        let open = || db.client(&format!("{PARAMS}&strategy={strategy}"));
        open().ping().await.unwrap();
        db.sql(&format!("ALTER TABLE {table} ENGINE = MyISAM"));
        if strategy == "for-update" {
            assert_refused(&open(), "table-engine").await;
        } else {
            let _guard = grant(&open(), KEY).await;
            assert!(open().try_acquire(KEY).await.unwrap().is_none());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: deployments"]
async fn connection_held_locks_are_refused_on_galera() {
    let nodes: Vec<_> =
        MariaDb::builder().start_galera(2).unwrap().into_iter().map(Db::MariaDb).collect();
    for params in ["for-update", "advisory", "advisory&fences=false"] {
        let lock = nodes[0].client(&format!("{PARAMS}&strategy={params}"));
        assert_refused(&lock, "local-locks").await;
    }
    assert_eq!(relations(&nodes[0]), [""; 0]);

    assert_grants(&nodes[0].client("strategy=advisory&acknowledge=local-locks")).await;
    let hosts = [nodes[0].address(), nodes[1].address()];
    for (strategy, _) in LEASE_STRATEGIES {
        assert_grants(&client_of(&nodes[0], &hosts, &format!("{PARAMS}&strategy={strategy}")))
            .await;
    }
}
