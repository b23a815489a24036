//! A host that refuses writes is passed over, whatever its settings report.

use conformance_tests::servers::MariaDb;
use lockkit_core::{DistributedLock, Key, LockExt, Require};

use super::hosts::{assert_uses, client_of};
use crate::common::server::*;

const TABLES: [&str; 3] = ["lockkit_claims", "lockkit_versions", "lockkit_rows"];

async fn create_tables(db: &Db) {
    for strategy in STRATEGIES {
        db.client(&format!("strategy={strategy}&op_timeout=10s")).ping().await.unwrap();
    }
}

/// `read_only` is off on such a server, as on a reader of Aurora.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_with_a_read_only_storage_engine_is_passed_over() {
    let original = MariaDb::start().unwrap();
    original.sql("SET GLOBAL innodb_fast_shutdown = 0").unwrap();
    for strategy in STRATEGIES {
        let url = format!("{}?strategy={strategy}&op_timeout=10s", original.url());
        client(&url).ping().await.unwrap();
    }
    original.process().terminate().unwrap();
    let reader = MariaDb::builder().set("innodb-read-only", 1).start_copy_of(&original).unwrap();
    let writer = Db::MariaDb(MariaDb::builder().start_copy_of(&original).unwrap());
    let hosts = [reader.address(), writer.address()];

    // A client that only reads must not use the reader's outdated rows either.
    let guard = grant(&writer.client(""), KEY).await;
    let observer = client_of(&writer, &hosts, "op_timeout=10s");
    assert!(observer.inspect(&Key::new(KEY).unwrap()).await.unwrap().is_some());
    guard.release().await.unwrap();

    // Without a table to write to, the reader must not pass for a second writer.
    let strict = client_of(&writer, &[hosts[1], hosts[0]], "table=first&op_timeout=20s");
    Require::nothing().failover_safe().enforce(strict.core()).unwrap();
    strict.ping().await.unwrap();

    // One of these tables does not exist yet, and the other is never created.
    let others = ["table=new", "table=none&strategy=advisory&fences=false"].map(String::from);
    for params in STRATEGIES.map(|s| format!("strategy={s}")).iter().chain(&others) {
        assert_uses(&client_of(&writer, &hosts, params), &writer, params).await;
    }
}

/// Triggers stand in for a server or proxy that refuses only the statements that change a row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_refuses_only_actual_changes_is_passed_over() {
    for (reader, writer) in Db::start_both().into_iter().zip(Db::start_both()) {
        create_tables(&reader).await;
        for table in TABLES {
            reader.sql(&match reader {
                Db::Postgres(_) => format!(
                    "CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql \
                     AS 'BEGIN RAISE read_only_sql_transaction; END'; \
                     CREATE TRIGGER refuse BEFORE INSERT ON {table} \
                     FOR EACH ROW EXECUTE FUNCTION refuse()"
                ),
                Db::MariaDb(_) => format!(
                    "CREATE TRIGGER refuse_{table} BEFORE INSERT ON {table} \
                     FOR EACH ROW SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290"
                ),
            });
        }
        // The long timeout keeps the client from trying the reader while the writer is slow.
        // Until it has refused a write, the reader looks like a second primary.
        let common = &format!("connect_timeout=60s&acknowledge=separate-stores&{NO_GRACE_PERIOD}");
        for params in STRATEGIES.map(|name| format!("strategy={name}&{common}")) {
            let lock = client_of(&writer, &[reader.address(), writer.address()], &params);
            assert_uses(&lock, &writer, &params).await;
        }

        // Connections that were opened to the reader in advance must not report the lock as lost.
        let lock = client_of(&writer, &[reader.address(), writer.address()], common);
        let guard = grant(&lock, KEY).await;
        guard.extend().await.unwrap();
        guard.release().await.unwrap();
    }
}

/// A backup takes this lock. It delays writes, but the server remains the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_global_read_lock_does_not_prevent_reads() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let _guard = grant(&db.client(""), KEY).await;
    let _backup = db.begin("FLUSH TABLES WITH READ LOCK").await;
    let holder = db.client("op_timeout=10s").inspect(&Key::new(KEY).unwrap()).await;
    assert!(holder.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: deployments"]
async fn a_galera_node_without_a_quorum_is_passed_over() {
    let nodes = MariaDb::builder().start_galera(3).unwrap();
    let hosts: Vec<_> = nodes.iter().map(|node| node.address().to_string()).collect();
    let open = |strategy: &str| {
        let hosts = hosts.join(",");
        client(&format!("mysql://root@{hosts}/test?strategy={strategy}&ttl=5m&op_timeout=10s"))
    };
    let mut holders = Vec::new();
    for (strategy, _) in LEASE_STRATEGIES {
        let lock = open(strategy);
        let guard = grant(&lock, KEY).await;
        guard.extend().await.unwrap();
        let warnings = format!(
            "{:?}",
            Vec::from_iter(lock.administer().servers().await.unwrap()[0].warnings())
        );
        assert!(!warnings.contains("accept writes"), "the nodes are one store: {warnings}");
        holders.push((strategy, guard));
    }

    for is_ignored in [true, false] {
        nodes[2]
            .sql(&format!("SET GLOBAL wsrep_provider_options = 'pc.ignore_sb={is_ignored}'"))
            .unwrap();
        let servers = open("table").administer().servers().await.unwrap();
        let found = servers
            .iter()
            .map(|server| server.warnings().any(|each| each.text().contains("pc.ignore_sb")));
        assert_eq!(found.collect::<Vec<_>>(), [false, false, is_ignored]);
    }

    nodes[0].sql("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'").unwrap();
    nodes[0].wait_for_status("wsrep_ready", "OFF").unwrap();
    nodes[1].wait_for_status("wsrep_cluster_size", "2").unwrap();
    nodes[1].wait_for_status("wsrep_ready", "ON").unwrap();
    for (strategy, guard) in holders {
        guard.extend().await.expect(strategy);
        let newcomer = open(strategy);
        assert!(newcomer.try_acquire(KEY).await.expect(strategy).is_none());
        guard.release().await.expect(strategy);
        grant(&newcomer, KEY).await.release().await.unwrap();
    }
}
