//! The grace period after a restart or a failover.

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::servers::{Data, Disconnect, Framing, MariaDb, PgBouncer, Postgres, Proxy};
use lockkit_core::support::{Check, Status};
use lockkit_core::{Error, Guard, LockExt, LossReason, Request};
use lockkit_sql::SqlLock;

use crate::common::server::*;

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The period outlasts the test, and no renewal is due during it.
const LONG: &str = "ttl=1h";

/// Tries the key until the server responds. Returns the error if that is about a grace period.
async fn grace_error(lock: &SqlLock) -> Option<Error> {
    let responded = async {
        loop {
            match lock.try_acquire("probe").await {
                Ok(None) => return None,
                Ok(Some(guard)) => return guard.release().await.map(|_| None).unwrap(),
                Err(error) if error.grace_period_left().is_some() => return Some(error),
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, responded).await.expect("the server did not respond")
}

async fn assert_gone(guard: &Guard) {
    let lost = tokio::time::timeout(TEST_TIMEOUT, guard.lost()).await;
    assert!(matches!(lost.expect("the loss was not reported").reason, LossReason::Gone));
}

/// A primary and its replica, behind an address that moves to the replica when that is promoted.
struct Pair {
    primary: Db,
    replica: Db,
    address: Proxy,
}

impl Pair {
    fn start_both() -> [Self; 2] {
        let postgres = Postgres::start().unwrap();
        let standby = postgres.standby().unwrap();
        let mariadb = MariaDb::builder().binary_log().start().unwrap();
        let replica = mariadb.replica().unwrap();
        [
            Self::new(Db::Postgres(postgres), Db::Postgres(standby)),
            Self::new(Db::MariaDb(mariadb), Db::MariaDb(replica)),
        ]
    }

    fn new(primary: Db, replica: Db) -> Self {
        let address = Proxy::start_framed(primary.address(), Framing::Raw).unwrap();
        Self { primary, replica, address }
    }

    fn client(&self, params: &str) -> SqlLock {
        client(&format!("{}?{params}", through(&self.primary, self.address.address())))
    }

    fn make_synchronous(&self) {
        match (&self.primary, &self.replica) {
            (Db::Postgres(primary), Db::Postgres(standby)) => primary.make_synchronous(standby),
            (Db::MariaDb(primary), Db::MariaDb(replica)) => primary.make_semi_synchronous(replica),
            _ => unreachable!(),
        }
        .unwrap();
    }

    fn catch_up(&self) {
        match (&self.primary, &self.replica) {
            (Db::Postgres(primary), Db::Postgres(standby)) => {
                primary.wait_until_replicated(standby)
            }
            (Db::MariaDb(primary), Db::MariaDb(replica)) => primary.wait_until_replicated(replica),
            _ => unreachable!(),
        }
        .unwrap();
    }

    /// The replica lacks every later write.
    fn promote(&self) {
        self.catch_up();
        match &self.replica {
            Db::Postgres(standby) => standby.promote(),
            Db::MariaDb(replica) => replica.promote(),
        }
        .unwrap();
    }

    fn switch(&self) {
        self.primary.process().kill().unwrap();
        self.address.set_server(self.replica.address());
        self.address.disconnect(Disconnect::Reset);
    }
}

fn through(db: &Db, address: SocketAddr) -> String {
    db.url().replace(&db.address().to_string(), &address.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_asynchronous_failover_holders_find_out_and_callers_wait() {
    for pair in Pair::start_both() {
        let locks = LEASE_STRATEGIES
            .map(|(strategy, _)| format!("{LONG}&strategy={strategy}"))
            .map(|params| (pair.client(&params), pair.client(&params), params));
        let mut survivors = Vec::new();
        for (holder, rival, _) in &locks {
            assert!(grace_error(rival).await.is_none());
            survivors.push(grant(holder, "replicated").await);
        }
        pair.promote();
        let mut lost = Vec::new();
        for (holder, ..) in &locks {
            lost.push(grant(holder, KEY).await);
        }

        pair.switch();
        for guard in &lost {
            assert_gone(guard).await;
        }
        for (_, rival, params) in &locks {
            for lock in [&pair.client(params), rival] {
                let error = grace_error(lock).await.expect("a lock was granted");
                assert!(error.to_string().contains("become the primary"), "{error}");
                let waited = lock.acquire(Request::new("replicated").timeout(SHORT_TIMEOUT / 4));
                let error = waited.await.unwrap_err();
                assert!(error.is_retryable() && !error.is_busy(), "{error}");
            }
        }
        for guard in survivors {
            guard.extend().await.unwrap();
            guard.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_period_covers_a_holder_that_is_cut_off_and_then_ends() {
    for pair in Pair::start_both() {
        let params = "ttl=4s";
        assert!(grace_error(&pair.client(params)).await.is_none());
        pair.promote();
        // This holder knows only the old primary.
        let first = grant(&pair.primary.client(params), KEY).await;

        pair.switch();
        let second = grant(&pair.client(params), KEY).await;
        assert!(!first.is_held(), "two holders: {first:?} and {second:?}");

        // The change is now known to be older than the period.
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(grace_error(&pair.client(params)).await.is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_synchronous_failover_only_connection_held_locks_wait() {
    for pair in Pair::start_both() {
        let params =
            |strategy: &str| format!("{LONG}&strategy={strategy}&table=locks_{}", &strategy[..1]);
        // The record follows a change of the replication.
        assert!(grace_error(&pair.client(&params("table"))).await.is_none());
        pair.make_synchronous();
        for strategy in STRATEGIES {
            assert!(grace_error(&pair.client(&params(strategy))).await.is_none(), "{strategy}");
        }

        pair.promote();
        pair.switch();
        for strategy in STRATEGIES {
            let waits = grace_error(&pair.client(&params(strategy))).await.is_some();
            assert_eq!(waits, ["for-update", "advisory"].contains(&strategy), "{strategy}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_starts_a_period_only_if_it_can_have_lost_locks() {
    let mariadb = |flush| MariaDb::builder().set("innodb_flush_log_at_trx_commit", flush).start();
    let postgres = Db::Postgres(Postgres::builder().set("fsync", "on").start().unwrap());
    let durable = Db::MariaDb(mariadb(1).unwrap());
    let volatile = Db::MariaDb(mariadb(0).unwrap());
    let cases = [
        (&postgres, "table=a", false),
        (&postgres, "table=b&durability=relaxed", true),
        (&postgres, "table=c&strategy=advisory", true),
        (&durable, "table=a", false),
        (&durable, "table=c&strategy=for-update", true),
        (&volatile, "table=a", true),
    ];
    for (db, params, _) in cases {
        assert!(grace_error(&db.client(&format!("{LONG}&{params}"))).await.is_none(), "{params}");
    }

    volatile.sql("FLUSH ENGINE LOGS");
    // MySQL reports the time of its start in seconds.
    tokio::time::sleep(SHORT_TIMEOUT).await;
    for db in [&postgres, &durable, &volatile] {
        db.process().restart(Data::Kept).unwrap();
    }
    for (db, params, waits) in cases {
        let error = grace_error(&db.client(&format!("{LONG}&{params}"))).await;
        assert_eq!(error.is_some(), waits, "{} {params}", db.url());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_shows_that_a_promotion_is_older_than_the_period() {
    let [pair, _] = Pair::start_both();
    assert!(grace_error(&pair.client("")).await.is_none());
    pair.promote();
    pair.switch();
    pair.replica.sql("CHECKPOINT");

    tokio::time::sleep(Duration::from_millis(2100)).await;
    assert!(grace_error(&pair.client("grace_period=1s")).await.is_none());
    assert!(grace_error(&pair.client("grace_period=1h")).await.is_some());
}

/// The clients' connections to the pooler outlive the failover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pooler_does_not_hide_a_failover() {
    let [pair, _] = Pair::start_both();
    let Db::Postgres(primary) = &pair.primary else { unreachable!() };
    let route = format!(
        "[databases]\nmoving = host=127.0.0.1 port={} dbname=postgres",
        pair.address.port()
    );
    let pooler = PgBouncer::start(primary, &format!("server_login_retry = 0.1\n{route}")).unwrap();
    let url = format!("postgres://postgres@{}/moving?{LONG}", pooler.address());
    let holder = client(&url);
    let rival = client(&url);
    assert!(grace_error(&holder).await.is_none());
    pair.promote();
    let guard = grant(&holder, KEY).await;

    // A connection that has been idle would get a check of its own.
    assert!(grace_error(&rival).await.is_none());
    pair.address.set_server(pair.replica.address());
    pair.address.disconnect(Disconnect::Reset);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(grace_error(&rival).await.is_some(), "the pooler hid the failover");
    assert_gone(&guard).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_grants_suffice_and_fewer_mean_no_period() {
    for pair in Pair::start_both() {
        assert!(grace_error(&pair.client("")).await.is_none());
        let is_postgres = matches!(pair.primary, Db::Postgres(_));
        if !is_postgres {
            // Every user has all privileges on the database `test`.
            pair.primary
                .sql("DELETE FROM mysql.db; DELETE FROM mysql.global_priv WHERE user = 'PUBLIC'");
            pair.primary.sql("FLUSH PRIVILEGES");
        }
        for user in ["documented", "restricted"] {
            let grant =
                |table| format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {user}");
            pair.primary.sql(&format!("CREATE USER {user}; {}", grant("lockkit_claims")));
            if user == "documented" {
                pair.primary.sql(&grant("lockkit_claims_watermarks"));
            }
            if is_postgres {
                pair.primary.sql(&format!("GRANT USAGE, UPDATE ON lockkit_claims_fence TO {user}"));
            }
        }
        pair.promote();
        pair.switch();

        for (user, expected) in [("restricted", Status::NotChecked), ("documented", Status::Passed)]
        {
            let url = pair.replica.url().replace("postgres@", "root@");
            let url = url.replace("root@", &format!("{user}@"));
            let lock = client(&format!("{url}?{LONG}&migrate=false"));
            assert_eq!(grace_error(&lock).await.is_some(), expected == Status::Passed, "{url}");

            let findings = lock.administer().servers().await.unwrap().remove(0).findings;
            let finding = findings.iter().find(|each| each.check == Check::GracePeriod).unwrap();
            assert_eq!(finding.status, expected, "{url}: {finding}");
            assert_eq!(finding.cause.contains("unknown"), expected != Status::Passed, "{finding}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_without_an_earlier_record_has_no_period() {
    for pair in Pair::start_both() {
        pair.promote();
        pair.switch();
        for strategy in ["table", "advisory", "advisory&fences=false"] {
            let lock = pair.client(&format!("{LONG}&strategy={strategy}"));
            assert!(grace_error(&lock).await.is_none(), "{strategy}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: deployments"]
async fn a_balancer_in_front_of_galera_is_no_change() {
    let nodes = MariaDb::builder().start_galera(2).unwrap();
    let balancer = Proxy::start_framed(nodes[0].address(), Framing::Raw).unwrap();
    let url = format!("mysql://root@{}/test?{LONG}", balancer.address());
    let lock = client(&url);
    for turn in 0..4 {
        balancer.set_server(nodes[turn % 2].address());
        balancer.disconnect(Disconnect::Reset);
        for lock in [&lock, &client(&url)] {
            assert!(grace_error(lock).await.is_none(), "turn {turn}");
        }
    }
}
