//! A lock stays held for as long as an open connection can renew it.

use std::time::{Duration, Instant};

use conformance_tests::servers::{Action, Postgres, Rule, Toward};
use futures_util::future::join_all;
use lockkit_core::{Contender, Deadline, DistributedLock, Mode, Released, Renewal, Stage};
use lockkit_sql::SqlLock;
use tokio::task::JoinSet;

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, try_once};

const TTL: Duration = Duration::from_secs(600);
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
enum Refusal {
    ConnectionLimit,
    Login,
}

/// A database user that is the only one with its name and its table.
struct User<'a> {
    db: &'a Db,
    name: String,
}

impl<'a> User<'a> {
    /// Creates the user, and a client that connects through `url`.
    fn create(db: &'a Db, url: &str, strategy: &str) -> (Self, SqlLock) {
        let name = format!("u{}", fastrand::u32(..));
        db.sql(&match db {
            Db::Postgres(_) => {
                format!("CREATE USER {name}; GRANT CREATE ON SCHEMA public TO {name}")
            }
            Db::MariaDb(_) => {
                format!("CREATE USER {name}@'127.0.0.1'; GRANT ALL ON test.* TO {name}@'127.0.0.1'")
            }
        });
        let lock = client(&format!("{url}?user={name}&table={name}&strategy={strategy}"));
        (Self { db, name }, lock)
    }

    fn refuse(&self, refusal: Refusal) {
        let change = match (self.db, refusal) {
            (Db::Postgres(_), Refusal::ConnectionLimit) => " CONNECTION LIMIT 1",
            (Db::Postgres(_), Refusal::Login) => " NOLOGIN",
            (Db::MariaDb(_), Refusal::ConnectionLimit) => {
                "@'127.0.0.1' WITH MAX_USER_CONNECTIONS 1"
            }
            (Db::MariaDb(_), Refusal::Login) => "@'127.0.0.1' IDENTIFIED BY 'rotated'",
        };
        self.db.sql(&format!("ALTER USER {}{change}", self.name));
    }
}

async fn acquire(lock: &SqlLock, key: &str) -> Box<dyn Contender> {
    let mut contender = lock.contend(claim(key, Mode::Exclusive, TTL));
    try_once(&mut contender).await.unwrap();
    contender
}

async fn assert_renews(holder: &mut Box<dyn Contender>, case: &str) {
    let start = Instant::now();
    loop {
        match holder.renew(Deadline::after(OP_TIMEOUT)).await {
            Ok(Renewal::Extended(_)) => return,
            Ok(_) => panic!("{case}: the lock is gone"),
            Err(error) => assert!(start.elapsed() < OP_TIMEOUT, "{case}: cannot renew: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_connection_that_acquired_a_lock_can_renew_it() {
    for db in Db::start_both() {
        for strategy in STRATEGIES {
            for refusal in [Refusal::ConnectionLimit, Refusal::Login] {
                let (user, lock) = User::create(&db, &db.url(), strategy);
                lock.ping().await.unwrap();
                // The first grant of `for-update` may need more connections than a ping opens.
                let held = match strategy {
                    "for-update" => Some(acquire(&lock, KEY).await),
                    _ => None,
                };
                user.refuse(refusal);
                let mut holder = match held {
                    Some(holder) => holder,
                    None => acquire(&lock, KEY).await,
                };
                assert_renews(&mut holder, &format!("{strategy}, {refusal:?}")).await;
                holder.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loss_of_one_lock_does_not_cost_another_its_connection() {
    for db in Db::start_both() {
        for (strategy, _) in LEASE_STRATEGIES {
            let (user, lock) = User::create(&db, &db.url(), strategy);
            let mut kept = acquire(&lock, "kept").await;
            assert_renews(&mut kept, strategy).await;
            let mut deleted = acquire(&lock, "deleted").await;
            user.refuse(Refusal::Login);
            db.sql(&format!("DELETE FROM {} WHERE name = 'deleted'", user.name));
            for _ in 0..2 {
                assert!(
                    matches!(deleted.renew(Deadline::after(OP_TIMEOUT)).await, Ok(Renewal::Gone)),
                    "{strategy}"
                );
            }
            assert_renews(&mut kept, strategy).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_whose_response_was_late_is_used_again() {
    const SHORT: Duration = Duration::from_millis(100);
    for db in Db::start_both() {
        for strategy in STRATEGIES {
            let (proxy, url) = db.start_proxy();
            let (_user, lock) = User::create(&db, &url, strategy);
            let mut holder = acquire(&lock, KEY).await;
            assert_renews(&mut holder, strategy).await;
            proxy.refuse();
            proxy.hold(Toward::Client);
            // Enough to time out on every open connection.
            for _ in 0..4 {
                let renewal =
                    tokio::time::timeout(SHORT, holder.renew(Deadline::after(SHORT))).await;
                assert!(!matches!(renewal, Ok(Ok(_))), "{strategy}: {renewal:?}");
            }
            proxy.pass(Toward::Client);
            assert_renews(&mut holder, strategy).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_without_a_connection_overtakes_queued_requests() {
    for db in Db::start_both() {
        for (strategy, _) in LEASE_STRATEGIES {
            for refuses in [false, true] {
                let (proxy, url) = db.start_proxy();
                let lock = client(&format!("{url}?strategy={strategy}&pool=1"));
                let key = format!("{strategy}, refuses: {refuses}");
                lock.ping().await.unwrap();
                if refuses {
                    proxy.refuse();
                } else {
                    proxy.delay_handshakes(TTL);
                }
                let mut holder = acquire(&lock, &key).await;

                // Together, these requests take five times as long as the renewal may.
                // MySQL receives the keys of writes in hexadecimal, so each key must be free.
                let queued = if let Db::MariaDb(_) = db { "717565756564" } else { "queued" };
                let slow = proxy.rule(Rule::requests(queued).act(Action::Delay(OP_TIMEOUT / 20)));
                let mut queued = JoinSet::new();
                for n in 0..100 {
                    let name = format!("queued {n}, {key}");
                    let mut contender = lock.contend(claim(&name, Mode::Exclusive, TTL));
                    queued.spawn(async move {
                        contender.attempt(Stage::Try, Deadline::after(TTL)).await.is_ok()
                    });
                }
                slow.wait(2, TEST_TIMEOUT).unwrap();
                let renewed =
                    tokio::time::timeout(OP_TIMEOUT * 2, assert_renews(&mut holder, &key));
                renewed.await.expect(&key);

                proxy.clear_rules();
                assert_eq!(queued.join_all().await, [true; 100], "{key}");
            }
        }
    }
}

/// Batches need few connections, so only a strategy without them keeps asking for more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_is_refused_backs_off_and_uses_the_connections_that_it_has() {
    for db in Db::start_both() {
        for (strategy, _) in LEASE_STRATEGIES {
            let (proxy, url) = db.start_proxy();
            let (user, lock) = User::create(&db, &url, strategy);
            let _holder = acquire(&lock, KEY).await;
            user.refuse(Refusal::ConnectionLimit);
            let started = Instant::now();
            let before = proxy.total();
            let cycles = async |task| {
                for _ in 0..30 {
                    acquire(&lock, &format!("{task}"))
                        .await
                        .release(Deadline::after(OP_TIMEOUT))
                        .await
                        .unwrap();
                }
            };
            join_all((0..16).map(cycles)).await;
            // The first attempts are concurrent.
            let limit = 8 + 10 * (started.elapsed().as_secs() + 1);
            let attempts = proxy.total() - before;
            assert!(attempts <= limit, "{strategy}: {attempts} connections");
        }
    }
}

/// These updates have the priority of renewals, but are never batched.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_holders_share_a_connection_if_no_other_opens() {
    for db in Db::start_both() {
        for refuses in [false, true] {
            let (proxy, url) = db.start_proxy();
            let lock = client(&format!("{url}?strategy=version&pool=1&op_timeout=60s"));
            let mut first = acquire(&lock, &format!("first {refuses}")).await;
            let mut second = acquire(&lock, &format!("second {refuses}")).await;
            assert!(matches!(first.renew(Deadline::after(TTL)).await, Ok(Renewal::Extended(_))));
            if refuses {
                proxy.refuse();
            } else {
                proxy.delay_handshakes(TTL);
            }
            proxy.delay(Toward::Client, Duration::from_millis(100));

            // This occupies the only connection for other requests.
            let blocked = proxy.rule(Rule::requests("blocked").act(Action::Delay(TTL)));
            let mut other = lock.contend(claim("blocked", Mode::Exclusive, TTL));
            let other = tokio::spawn(async move {
                other.attempt(Stage::Try, Deadline::after(TTL)).await.is_ok()
            });
            blocked.wait(1, TEST_TIMEOUT).unwrap();

            let both = async {
                tokio::try_join!(
                    first.linger(TTL, Deadline::after(TTL)),
                    second.linger(TTL, Deadline::after(TTL))
                )
            };
            let both =
                tokio::time::timeout(TEST_TIMEOUT, both).await.expect("ignored a connection");
            assert!(matches!(both, Ok((Some(Released::Freed), Some(Released::Freed)))), "{both:?}");
            other.abort();
        }
    }
}

/// A trigger raises the error, because a real disk cannot be filled for new rows only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_named_and_does_not_stop_renewals() {
    let db = Db::Postgres(Postgres::start().unwrap());
    db.sql(
        "CREATE FUNCTION fail() RETURNS trigger AS 'BEGIN RAISE disk_full; END' LANGUAGE plpgsql",
    );
    for strategy in STRATEGIES {
        let (user, lock) = User::create(&db, &db.url(), strategy);
        lock.ping().await.unwrap();
        db.sql(&format!(
            "CREATE TRIGGER fail BEFORE INSERT ON {} FOR EACH ROW WHEN (NEW.name = 'new') \
             EXECUTE FUNCTION fail()",
            user.name
        ));
        let mut holder = acquire(&lock, KEY).await;
        let mut new = lock.contend(claim("new", Mode::Exclusive, TTL));
        let error = new.attempt(Stage::Try, Deadline::after(OP_TIMEOUT)).await.expect_err(strategy);
        assert!(error.to_string().contains("disk space"), "{strategy}: {error}");
        user.refuse(Refusal::Login);
        assert_renews(&mut holder, strategy).await;
    }
}
