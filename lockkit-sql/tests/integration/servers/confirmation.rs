//! A commit whose wait for a synchronous replica was cancelled must not count as a success. One
//! that is only slow must.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{MariaDb, Postgres};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use lockkit_core::testing::batch_every_request;
use lockkit_core::{Attempt, Deadline, DistributedLock, LockExt, Mode, Renewal, Resumption, Stage};
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection};

use crate::common::server::*;
use crate::common::{claim, try_once};

const TTL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(3);

/// A named write that starts when it is polled, and returns whether it was reported as a success.
type Write = (String, BoxFuture<'static, bool>);

/// Prepares each kind of write that grants or extends a claim, or records a job. Each one has its
/// own client and keys, so that none waits for another.
pub(super) async fn writes(url: &str, strategies: &[&str]) -> Vec<Write> {
    let mut writes = Vec::new();
    for strategy in strategies {
        let is_lease = matches!(*strategy, "table" | "version");
        let kinds = ["acquire", "renew", "record", "min_hold", "resume"];
        for kind in kinds.into_iter().take(if is_lease { 5 } else { 2 }) {
            let name = format!("{strategy} {kind}");
            let lock = client(&format!("{url}?strategy={strategy}&op_timeout=3s"));
            let held = claim(&name, Mode::Exclusive, TTL);
            let key = held.key.clone();
            let token = held.token;
            let mut holder = lock.contend(held);
            try_once(&mut holder).await.unwrap();
            let mut other = lock.contend(claim(&name, Mode::Exclusive, TTL));
            match kind {
                "acquire" => drop(holder.release(Deadline::after(TIMEOUT)).await.unwrap()),
                "record" => {
                    lock.administer().raise_watermark(&name, 1).await.unwrap();
                }
                _ => {}
            }
            let write = async move {
                match kind {
                    "acquire" => {
                        matches!(
                            other.attempt(Stage::Try, Deadline::after(TIMEOUT)).await,
                            Ok(Attempt::Granted { .. })
                        )
                    }
                    "renew" => matches!(
                        holder.renew(Deadline::after(TIMEOUT)).await,
                        Ok(Renewal::Extended(_))
                    ),
                    "record" => lock.administer().raise_watermark(&key, 2).await.is_ok(),
                    "min_hold" => holder.linger(TTL * 2, Deadline::after(TIMEOUT)).await.is_ok(),
                    _ => matches!(
                        other.resume(&[token], Deadline::after(TIMEOUT)).await,
                        Ok(Resumption::Resumed { .. })
                    ),
                }
            };
            writes.push((name, write.boxed()));
        }
        writes.push(concurrent_renewals(url, strategy).await);
    }
    writes.push(concurrent_acquires(url).await);
    writes
}

/// A batch of acquires.
async fn concurrent_acquires(url: &str) -> Write {
    let lock = client(&format!("{url}?op_timeout=3s"));
    let claims = || -> Vec<_> {
        (0..6)
            .map(|n| lock.contend(claim(&format!("acquires {n}"), Mode::Exclusive, TTL)))
            .collect()
    };
    // This opens the connections.
    let mut earlier = claims();
    join_all(earlier.iter_mut().map(|claim| claim.attempt(Stage::First, Deadline::after(TIMEOUT))))
        .await;
    for claim in &mut earlier {
        claim.release(Deadline::after(TIMEOUT)).await.unwrap();
    }
    batch_every_request(lock.core());
    let mut claims = claims();
    let write = async move {
        let mut attempts: FuturesUnordered<_> = claims
            .iter_mut()
            .map(|claim| claim.attempt(Stage::First, Deadline::after(TIMEOUT)))
            .collect();
        while let Some(attempt) = attempts.next().await {
            if matches!(attempt, Ok(Attempt::Granted { .. })) {
                return true;
            }
        }
        false
    };
    ("table acquires".to_owned(), write.boxed())
}

/// Renewals of several claims on one client. The strategies with leases send them as one batch.
async fn concurrent_renewals(url: &str, strategy: &str) -> Write {
    let name = format!("{strategy} batch");
    let lock = client(&format!("{url}?strategy={strategy}&op_timeout=3s"));
    let mut holders = Vec::new();
    for n in 0..3 {
        let mut holder = lock.contend(claim(&format!("{name} {n}"), Mode::Exclusive, TTL));
        try_once(&mut holder).await.unwrap();
        holders.push(holder);
    }
    let write = async move {
        let mut renewals: FuturesUnordered<_> =
            holders.iter_mut().map(|holder| holder.renew(Deadline::after(TIMEOUT))).collect();
        // One success counts, even if the others time out.
        while let Some(renewal) = renewals.next().await {
            if matches!(renewal, Ok(Renewal::Extended(_))) {
                return true;
            }
        }
        false
    };
    (name, write.boxed())
}

/// Runs `writes` while `killer` runs, and checks that none succeeds.
pub(super) async fn assert_unconfirmed(writes: Vec<Write>, killer: impl Future<Output = ()>) {
    let results = join_all(writes.into_iter().map(|(name, write)| async move {
        (tokio::time::timeout(TIMEOUT, write).await == Ok(true)).then_some(name)
    }));
    let confirmed: Vec<_> = tokio::select! {
        results = results => results.into_iter().flatten().collect(),
        () = killer => unreachable!(),
    };
    assert!(confirmed.is_empty(), "confirmed without the replica: {confirmed:?}");
}

/// Keeps cancelling the statements that are older than `age` and wait for a standby.
async fn cancel_postgres_waits(server: &Postgres, age: &str) {
    let mut conn = PgConnection::connect(&server.url()).await.unwrap();
    loop {
        let cancel = format!(
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity \
             WHERE wait_event = 'SyncRep' AND query_start < now() - interval '{age}'"
        );
        sqlx::raw_sql(AssertSqlSafe(cancel)).execute(&mut conn).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns a primary, its synchronous standby, and the URL of a user without monitoring privileges.
fn postgres_pair() -> (Postgres, Postgres, String) {
    let primary = Postgres::start().unwrap();
    primary.sql("CREATE USER app; GRANT CREATE ON SCHEMA public TO app").unwrap();
    let standby = primary.standby().unwrap();
    let url = primary.url().replace("postgres@", "app@");
    (primary, standby, url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_position_of_a_connected_standby_decides() {
    let (primary, standby, url) = postgres_pair();
    primary.sql("GRANT pg_read_all_stats TO app").unwrap();
    primary.make_synchronous(&standby).unwrap();
    let writes = writes(&url, &STRATEGIES).await;
    standby.process().stop().unwrap();
    assert_unconfirmed(writes, cancel_postgres_waits(&primary, "0 s")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordinary_user_notices_that_the_standby_has_left() {
    let (primary, standby, url) = postgres_pair();
    primary.make_synchronous(&standby).unwrap();
    let writes = writes(&url, &STRATEGIES).await;
    standby.promote().unwrap();
    let is_alone = || primary.sql("SELECT 1 FROM pg_stat_replication").unwrap().is_empty();
    eventually(SHORT_TIMEOUT * 20, "the standby disconnects", is_alone).await;
    assert_unconfirmed(writes, cancel_postgres_waits(&primary, "0 s")).await;
}

/// The connections are opened before replication becomes synchronous.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordinary_user_notices_a_cancelled_wait() {
    let (primary, standby, url) = postgres_pair();
    let writes = writes(&url, &STRATEGIES).await;
    primary.make_synchronous(&standby).unwrap();
    standby.process().stop().unwrap();
    assert_unconfirmed(writes, cancel_postgres_waits(&primary, "1 s")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_semi_synchronous_wait_confirms_nothing() {
    for (format, strategies) in [("MIXED", &STRATEGIES[..]), ("STATEMENT", &["advisory"])] {
        let primary = MariaDb::builder().binary_log().set("binlog-format", format).start().unwrap();
        let replica = primary.replica().unwrap();
        primary.make_semi_synchronous(&replica).unwrap();
        let writes = writes(&primary.url(), strategies).await;
        replica.process().stop().unwrap();
        let mut conn = MySqlConnection::connect(&primary.url()).await.unwrap();
        let killer = async {
            let waiting = "SELECT CONCAT('KILL QUERY ', id) FROM information_schema.processlist \
                           WHERE state LIKE 'Waiting for semi-sync%'";
            loop {
                let kills = sqlx::query_scalar::<_, String>(waiting).fetch_all(&mut conn).await;
                for kill in kills.unwrap() {
                    // The connection may have closed already.
                    let _ = sqlx::raw_sql(AssertSqlSafe(kill)).execute(&mut conn).await;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        assert_unconfirmed(writes, killer).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_standby_confirms_every_write() {
    let (primary, standby, url) = postgres_pair();
    primary.make_synchronous(&standby).unwrap();
    let writes = writes(&url, &STRATEGIES).await;
    standby.process().stop().unwrap();
    let results = join_all(writes.into_iter().map(async |(name, write)| (name, write.await)));
    let resume = async {
        tokio::time::sleep(Duration::from_millis(1200)).await;
        standby.process().resume().unwrap();
    };
    let (results, ()) = tokio::join!(results, resume);
    let failed: Vec<_> = results.into_iter().filter(|(_, succeeded)| !succeeded).collect();
    assert!(failed.is_empty(), "a slow standby failed these writes: {failed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_commit_waits_for_a_replica_without_a_binary_log() {
    let server = MariaDb::builder().set("rpl-semi-sync-master-enabled", "ON").start().unwrap();
    for (name, write) in writes(&server.url(), &["table", "advisory"]).await {
        assert!(write.await, "{name}");
    }
}
