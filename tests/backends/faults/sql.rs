//! Faults for PostgreSQL and MariaDB. Closing a connection drops the claims that it holds. If that
//! is due to a restart or failover, the grace period must keep other clients out.

use conformance_tests::histories::Fault;
use conformance_tests::servers::{MariaDb, Postgres, Started};

use super::sql_deployment::{Database, Deployment, start_disconnected_standby};
use super::{kill_and_restart, pause};

/// Faults for strategies that store claims as rows.
pub(crate) fn postgres<'a>(started: &'a Started, table: &str) -> Vec<Fault<'a>> {
    let servers = started.servers::<Deployment<Postgres>>().unwrap();
    let reset = format!(
        "DO $$BEGIN IF to_regclass('{table}_fence') IS NULL \
         THEN UPDATE {table} SET version = 1 WHERE ends = 0; \
         ELSE ALTER SEQUENCE {table}_fence RESTART; END IF; END$$"
    );
    with_common_faults(
        servers,
        [
            killed(servers),
            delete_claims(servers, table),
            counter_reset(servers, reset),
            failover(servers, false),
            promote_lagging_standby(servers),
        ],
    )
}

/// Faults for strategies that hold database locks. Only unlocked rows are deleted.
pub(crate) fn postgres_locks<'a>(started: &'a Started, table: &str) -> Vec<Fault<'a>> {
    let servers = started.servers::<Deployment<Postgres>>().unwrap();
    let free = format!("(SELECT ctid FROM {table} FOR UPDATE SKIP LOCKED)");
    let free = format!("DELETE FROM {table} WHERE ctid IN {free}");
    let reset = format!("ALTER SEQUENCE {table}_fence RESTART");
    with_common_faults(
        servers,
        [
            killed(servers).losing_claims(),
            delete_unlocked_rows(servers, free),
            counter_reset(servers, reset),
            failover(servers, true),
            promote_lagging_standby(servers),
        ],
    )
}

/// The MariaDB version of [`postgres`]. The counters are in the rows, so deleting the rows resets
/// them.
pub(crate) fn mariadb<'a>(started: &'a Started, table: &str) -> Vec<Fault<'a>> {
    let servers = started.servers::<Deployment<MariaDb>>().unwrap();
    with_common_faults(
        servers,
        [killed(servers), delete_claims(servers, table), failover(servers, false)],
    )
}

/// The MariaDB version of [`postgres_locks`].
pub(crate) fn mariadb_locks<'a>(started: &'a Started, table: &str) -> Vec<Fault<'a>> {
    let servers = started.servers::<Deployment<MariaDb>>().unwrap();
    // `DELETE` has no `SKIP LOCKED`, so make it fail on a locked row instead of waiting.
    let free =
        format!("SET SESSION innodb_lock_wait_timeout = 0; DELETE FROM {table} WHERE part = 0");
    with_common_faults(
        servers,
        [
            killed(servers).losing_claims(),
            delete_unlocked_rows(servers, free),
            failover(servers, true),
        ],
    )
}

/// Faults for locks that use no table. They cannot detect that a running primary has been replaced.
pub(crate) fn without_table<'a, D: Database>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let servers = started.servers::<Deployment<D>>().unwrap();
    with_common_faults(servers, [killed(servers).losing_claims_without_record()])
}

fn with_common_faults<'a, D: Database>(
    servers: &'a Deployment<D>,
    extra: impl IntoIterator<Item = Fault<'a>>,
) -> Vec<Fault<'a>> {
    let mut faults = vec![
        Fault::new("server stopped", |scene| pause(servers.primary().process(), scene)),
        Fault::new("connections killed", |_| {
            drop(servers.primary().kill_half_of_the_connections());
        })
        .ending_claims(),
    ];
    faults.extend(extra);
    faults
}

fn killed<D: Database>(servers: &Deployment<D>) -> Fault<'_> {
    Fault::new("server killed", |scene| kill_and_restart(servers.primary().process(), scene))
}

/// The primary crashes after its standby has missed every write for one TTL.
fn promote_lagging_standby(servers: &Deployment<Postgres>) -> Fault<'_> {
    Fault::new("lagging standby promoted", |scene| {
        let old = servers.primary();
        let standby = start_disconnected_standby(&old).unwrap();
        std::thread::sleep(scene.ttl());
        scene.lose_claims(|_| {
            old.process().kill().unwrap();
            standby.promote().unwrap();
            servers.route_to(standby);
        });
    })
}

/// A standby takes over while the old primary keeps its connections for longer than the default
/// TTL of a chaos run. Rows survive that. `connection_held` claims end, and must be reported lost.
fn failover<D: Database>(servers: &Deployment<D>, connection_held: bool) -> Fault<'_> {
    Fault::new("failover", move |scene| {
        let old = servers.primary();
        let replace = || servers.route_to(old.start_successor().unwrap());
        if connection_held {
            scene.lose_claims(|_| replace());
        } else {
            replace();
        }
        scene.wait(3_200..3_800);
    })
    .leaving_a_stale_server()
}

fn delete_claims<'a, D: Database>(servers: &'a Deployment<D>, table: &str) -> Fault<'a> {
    let delete = format!("DELETE FROM {table}");
    Fault::new("claims deleted", move |scene| {
        scene.revoke(|| servers.primary().execute(&delete).is_ok());
    })
}

fn delete_unlocked_rows<D: Database>(servers: &Deployment<D>, delete: String) -> Fault<'_> {
    Fault::new("free rows deleted", move |_| drop(servers.primary().execute(&delete)))
}

fn counter_reset(servers: &Deployment<Postgres>, reset: String) -> Fault<'_> {
    Fault::new("counter reset", move |scene| {
        if servers.primary().execute(&reset).is_err() {
            scene.note("failed counter reset");
        }
    })
}
