//! The table of watermarks: its creation, its privileges, and the server that is read.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{MariaDb, PgBouncer, Postgres, on_free_port};
use futures_util::future::try_join_all;
use lockkit_core::{DistributedLock, Error, Key, LockExt, Settings};
use lockkit_sql::{SqlLock, SqlOptions, Strategy, postgres_schema};

use crate::common::server::*;

const MAX: u64 = i64::MAX.unsigned_abs();

fn name() -> Key {
    Key::new("cut-over 'é\\ \"lockkit_claims").unwrap()
}

/// The statements that an error message asks for, with the user `app`.
fn instructions(error: &Error) -> String {
    let text = error.to_string().replace("user_name", "app");
    let quoted = text.split('`').filter(|s| s.starts_with("CREATE") || s.starts_with("GRANT"));
    let statements: Vec<_> = quoted.collect();
    assert_eq!(statements.len(), 2, "{text}");
    statements.join("; ")
}

/// Checks that `reader` notices a table that `writer` creates later.
async fn assert_shared(reader: &SqlLock, writer: &SqlLock) {
    assert_eq!(reader.administer().watermark(&name()).await.unwrap(), 0);
    assert_eq!(reader.administer().list_watermarks("").await.unwrap(), []);
    assert!(!writer.administer().remove_watermark(&name()).await.unwrap());
    writer.administer().raise_watermark(&name(), 9).await.unwrap();
    assert_eq!(reader.administer().list_watermarks("cut-over 'é").await.unwrap(), [name()]);
    assert!(writer.administer().remove_watermark(&name()).await.unwrap());
    assert!(!writer.administer().remove_watermark(&name()).await.unwrap());
    for (value, expected) in [(0, 0), (7, 7), (3, 7), (MAX, MAX)] {
        writer.administer().raise_watermark(&name(), value).await.unwrap();
        assert_eq!(reader.administer().watermark(&name()).await.unwrap(), expected);
    }
    assert_eq!(reader.administer().watermark(&Key::new("other").unwrap()).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_of_the_whole_pool_notices_a_new_table() {
    for db in Db::start_both() {
        for (index, strategy) in STRATEGIES.into_iter().enumerate() {
            let table = format!("t{index}{}", "x".repeat(46));
            let params = format!("strategy={strategy}&table={table}&pool=1&op_timeout=5s");
            let reader = db.client(&params);
            let _guard = grant(&reader, KEY).await;
            assert_shared(&reader, &db.client(&params)).await;

            db.sql(&format!("UPDATE {table}_watermarks SET value = -1"));
            let error = reader.administer().watermark(&name()).await.unwrap_err();
            assert!(error.to_string().contains("negative"), "{error}");
            db.sql(&format!("DROP TABLE {table}_watermarks"));
            assert_eq!(reader.administer().watermark(&name()).await.unwrap(), 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_raises_keep_the_highest_value() {
    for db in Db::start_both() {
        let clients = [(); 6].map(|()| db.client("op_timeout=10s"));
        let name = name();
        let raises =
            clients.iter().zip(1..).map(|(lock, n)| lock.administer().raise_watermark(&name, n));
        try_join_all(raises).await.unwrap();
        assert_eq!(clients[0].administer().watermark(&name).await.unwrap(), 6);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_spans_pages_of_the_longest_names() {
    for db in Db::start_both() {
        let lock = db.client("op_timeout=10s");
        for other in ["job", "job;"] {
            lock.administer().raise_watermark(&Key::new(other).unwrap(), 1).await.unwrap();
        }
        let cast = if matches!(db, Db::Postgres(_)) { "::bytea" } else { "" };
        let row = |n| format!("(rpad('job:{n}', 512, 'x'){cast}, 1)");
        let rows: Vec<_> = (1000..2100).map(row).collect();
        db.sql(&format!("INSERT INTO lockkit_claims_watermarks VALUES {}", rows.join(",")));
        let expected = (1000..2100).map(|n| Key::new(format!("job:{n:x<508}")).unwrap());
        assert!(lock.administer().list_watermarks("job:").await.unwrap().into_iter().eq(expected));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poolers_schemas_and_application_pools_work_without_server_errors() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "pool_mode = transaction").unwrap();
    server.sql(r#"CREATE SCHEMA "lockkit_claims-A""#).unwrap();
    let pool = sqlx::PgPool::connect_lazy(&server.url()).unwrap();
    for schema in [None, Some("lockkit_claims-A")] {
        let mut options = SqlOptions::default();
        options.schema = schema.map(str::to_owned);
        let direct = SqlLock::from_postgres_pool(&pool, Settings::default(), options).unwrap();
        let schema = schema.map_or_default(|schema| format!("&schema={schema}"));
        let pooled = client(&format!("{}?op_timeout=5s{schema}", pooler.url()));
        assert_shared(&direct, &pooled).await;
        assert_eq!(pooled.administer().watermark(&name()).await.unwrap(), MAX);
    }
    let log = server.process().output();
    assert!(!log.lines().any(|l| l.contains("ERROR:") && l.contains("watermarks")), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_is_created_beside_the_lock_table_and_with_its_privileges() {
    let server = Postgres::start().unwrap();
    let owner = client(&format!("{}?op_timeout=5s", server.url()));
    owner.ping().await.unwrap();
    // The owner's search path now starts with a schema that the application does not search.
    let setup = "CREATE SCHEMA postgres; CREATE USER app; \
                 GRANT SELECT, INSERT, UPDATE ON lockkit_claims TO app";
    server.sql(setup).unwrap();
    let app = client(&format!("{}?op_timeout=5s", server.url().replace("postgres@", "app@")));
    assert_shared(&app, &owner).await;
    app.administer().raise_watermark(&name(), 1).await.unwrap();
    let error = app.administer().remove_watermark(&name()).await.unwrap_err();
    assert!(matches!(error, Error::Permission(_)), "{error:?}");
    assert!(instructions(&error).contains("DELETE"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_give_the_statements_to_run_and_an_unreadable_table_is_not_zero() {
    for db in Db::start_both() {
        // In MariaDB, every user has all privileges on the database `test`.
        let (url, setup, prefix) = match db {
            Db::Postgres(_) => (db.url(), "CREATE USER app", ""),
            Db::MariaDb(_) => (
                db.url().replace("/test", "/locks"),
                "CREATE USER app; CREATE DATABASE locks",
                "USE locks; ",
            ),
        };
        db.sql(setup);
        let url = format!("{url}?op_timeout=5s");
        client(&url).ping().await.unwrap();
        db.sql(&format!("{prefix}GRANT SELECT, INSERT, UPDATE, DELETE ON lockkit_claims TO app"));
        let app = client(&url.replace("postgres@", "app@").replace("root@", "app@"));

        let denied = app.administer().raise_watermark(&name(), 5).await.unwrap_err();
        assert!(matches!(denied, Error::Permission(_)), "{denied:?}");
        let owner = client(&format!("{url}&migrate=false"));
        let forbidden = owner.administer().raise_watermark(&name(), 5).await.unwrap_err();
        assert!(matches!(forbidden, Error::Configuration(_)), "{forbidden:?}");
        assert_eq!(instructions(&denied), instructions(&forbidden));

        db.sql(&format!("{prefix}{}", instructions(&denied)));
        assert_shared(&owner, &app).await;
        db.sql(&format!("{prefix}REVOKE ALL ON lockkit_claims_watermarks FROM app"));
        let error = app.administer().watermark(&name()).await.unwrap_err();
        assert!(matches!(error, Error::Permission(_)), "{error:?}");
        assert!(instructions(&error).contains("lockkit_claims_watermarks"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raise_and_a_removal_wait_for_the_disk_with_relaxed_durability() {
    let server = Postgres::start().unwrap();
    let lock = client(&format!("{}?durability=relaxed&pool=1&op_timeout=5s", server.url()));
    lock.administer().raise_watermark(&name(), 1).await.unwrap();
    // A deferred trigger sees the setting that the commit uses.
    let record = "CREATE TABLE commits (n serial, setting text); \
         CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO commits \
         (setting) VALUES (current_setting('synchronous_commit')); RETURN NULL; END$$; \
         CREATE CONSTRAINT TRIGGER t AFTER UPDATE OR DELETE ON lockkit_claims_watermarks \
         INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION record(); \
         CREATE CONSTRAINT TRIGGER t AFTER INSERT ON lockkit_claims \
         INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION record()";
    server.sql(record).unwrap();
    lock.administer().raise_watermark(&name(), 2).await.unwrap();
    assert!(lock.administer().remove_watermark(&name()).await.unwrap());
    let _guard = grant(&lock, KEY).await;
    let settings = server.sql("SELECT setting FROM commits ORDER BY n").unwrap();
    assert_eq!(settings, ["on", "on", "off"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_primary_is_neither_read_nor_written() {
    let server = MariaDb::start().unwrap();
    for table_exists in [false, true] {
        let clients = [(); 4].map(|()| client(&format!("{}?op_timeout=2s", server.url())));
        let [reader, writer, lister, remover] = &clients;
        if table_exists {
            writer.administer().raise_watermark(&name(), 1).await.unwrap();
        }
        for client in &clients {
            client.ping().await.unwrap();
        }
        server.sql("SET GLOBAL read_only = 1").unwrap();
        let read = reader.administer().watermark(&name()).await.unwrap_err();
        let raised = writer.administer().raise_watermark(&name(), 2).await.unwrap_err();
        let listed = lister.administer().list_watermarks("").await.unwrap_err();
        let removed =
            remover.administer().remove_watermark(&Key::new("absent").unwrap()).await.unwrap_err();
        for error in [read, raised, listed, removed] {
            assert!(error.to_string().contains("read-only"), "{error}");
        }
        server.sql("SET GLOBAL read_only = 0").unwrap();
        assert_eq!(reader.administer().watermark(&name()).await.unwrap(), u64::from(table_exists));
    }
}

/// Short-lived users must be removable without the records of the jobs that they ran.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_belongs_to_the_owner_of_the_lock_table() {
    let server = Postgres::start().unwrap();
    let setup = r#"CREATE ROLE "The App"; CREATE USER member IN ROLE "The App"; CREATE USER outsider;
        CREATE USER noinherit NOINHERIT IN ROLE "The App"; GRANT CREATE ON SCHEMA public TO PUBLIC"#;
    server.sql(setup).unwrap();
    for (user, expected) in [
        ("postgres", "The App"),
        ("member", "The App"),
        ("noinherit", "The App"),
        ("outsider", "outsider"),
    ] {
        let schema = postgres_schema(Strategy::Version, Some(user)).unwrap();
        let grant = format!("GRANT ALL ON {user} TO noinherit, outsider");
        server.sql(&format!(r#"SET ROLE "The App"; {schema} {grant}"#)).unwrap();
        let connect = |login: &str| {
            let url = server.url().replace("postgres@", &format!("{login}@"));
            client(&format!("{url}?strategy=version&table={user}&op_timeout=10s"))
        };
        let creator = connect(user);
        creator.administer().raise_watermark(&name(), 1).await.unwrap();
        let owner =
            format!("SELECT tableowner FROM pg_tables WHERE tablename = '{user}_watermarks'");
        assert_eq!(server.sql(&owner).unwrap(), [expected], "the owner after a raise by {user}");
        let remedy = format!(r#"ALTER TABLE public.{user}_watermarks OWNER TO "The App""#);
        let warnings = creator.core().warnings().join("\n");
        assert_eq!(warnings.contains(&remedy), user == expected, "{user}: {warnings}");
        let findings = creator.administer().servers().await.unwrap().remove(0).findings;
        let details =
            format!("{:?}", Vec::from_iter(findings.iter().filter(|each| !each.is_warning())));
        assert_eq!(details.contains("OWNER TO"), user == expected, "{user}: {details}");
        for login in ["member", "noinherit", "outsider"] {
            connect(login).administer().raise_watermark(&name(), 2).await.unwrap();
        }
    }
}

/// The retry of a raise that timed out finds its own value, which no replica has yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_raise_waits_for_a_semi_synchronous_replica() {
    // The other formats also log a statement that changes nothing.
    let primary = MariaDb::builder().binary_log().set("binlog-format", "ROW").start().unwrap();
    let connect = |timeout| client(&format!("{}?op_timeout={timeout}", primary.url()));
    let raise = async || {
        connect("10s").administer().raise_watermark(&name(), 7).await.unwrap();
        primary.sql("SELECT @@gtid_binlog_pos").unwrap()
    };
    // The error below does not show this, because the client also notices the missing replica.
    assert_ne!(raise().await, raise().await, "a replica would have nothing to acknowledge");
    let wait = "SET GLOBAL rpl_semi_sync_master_timeout = 86400000; \
                SET GLOBAL rpl_semi_sync_master_enabled = 1";
    primary.sql(wait).unwrap();
    let result = connect("1s").administer().raise_watermark(&name(), 7).await;
    assert!(
        matches!(result, Err(Error::Unavailable(_))),
        "confirmed without a replica: {result:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_can_raise_while_new_connections_are_refused() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER app SUPERUSER").unwrap();
    let lock = client(&format!("{}?op_timeout=5s", server.url().replace("postgres@", "app@")));
    let guard = grant(&lock, KEY).await;
    lock.administer().raise_watermark(&name(), 1).await.unwrap();
    guard.extend().await.unwrap();
    server.sql("ALTER USER app NOLOGIN").unwrap();
    // Leaves only the connections that renew.
    let others = "usename = 'app' AND query NOT LIKE '%UPDATE \"lockkit_claims\"%'";
    eventually(SHORT_TIMEOUT * 20, "the connections end", || {
        server.kill_connections(others).unwrap() == 0
    })
    .await;
    lock.administer().raise_watermark(&name(), 2).await.unwrap();
    assert_eq!(lock.administer().watermark(&name()).await.unwrap(), 2);
    guard.extend().await.unwrap();
}

/// By default, a node of a cluster responds without applying the commits of the other nodes first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_on_a_galera_node_wait_for_earlier_commits() {
    let provider = "/usr/lib/galera/libgalera_smm.so";
    let db = Db::MariaDb(MariaDb::start().unwrap());
    if !std::path::Path::new(provider).exists() || !db.sql("SELECT VERSION()")[0].contains("Maria")
    {
        return eprintln!("skipped: this test needs MariaDB and {provider}");
    }
    drop(db);
    let node = on_free_port(|port| {
        let options = format!("gmcast.listen_addr=tcp://127.0.0.1:{port};gcache.size=4M");
        let builder = MariaDb::builder().set("binlog-format", "ROW").set("wsrep-on", "ON");
        let builder =
            builder.set("wsrep-provider", provider).set("wsrep-provider-options", options);
        let builder = builder.set("wsrep-cluster-address", "gcomm://").set("wsrep-sync-wait", 8);
        builder.set("wsrep-node-address", "127.0.0.1").start()
    });
    let db = Db::MariaDb(node.unwrap());
    // Returns the setting of the session that reads the watermark.
    db.sql(
        "CREATE FUNCTION setting() RETURNS BIGINT NO SQL RETURN @@session.wsrep_sync_wait; \
         CREATE VIEW lockkit_claims_watermarks AS SELECT 'name' AS name, setting() AS value",
    );
    let setting = db
        .client("op_timeout=10s")
        .administer()
        .watermark(&Key::new("name").unwrap())
        .await
        .unwrap();
    assert_eq!(setting, 15, "the session does not wait for the cluster");
}

/// The view stands in for a multi-primary cluster, where each read first waits for the other nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_listed_although_a_page_of_reads_exceeds_the_timeout() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let lock = db.client("op_timeout=10s");
    let keys: Vec<_> = (10..26).map(|number| format!("job{number}")).collect();
    for key in &keys {
        let work = |_| async { Ok::<_, Error>(()) };
        let _ = lock.once_per(generous_request(key), Duration::from_hours(1), work).await.unwrap();
    }
    db.sql(
        "RENAME TABLE lockkit_claims_watermarks TO records; \
         CREATE VIEW lockkit_claims_watermarks AS \
         SELECT name, value + SLEEP(0.06) AS value FROM records",
    );
    let jobs = db.client("op_timeout=2s").jobs("").await.unwrap();
    assert_eq!(jobs.iter().map(|job| job.key.as_str()).collect::<Vec<_>>(), keys);
}
