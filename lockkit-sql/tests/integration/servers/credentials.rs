//! A held lock survives the rotation of its credentials, followed by a dropped connection.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Certificates, MariaDb, Postgres};
use lockkit_core::{
    Credentials, CredentialsError, DistributedLock, Error, Guard, LockExt, Settings,
};
use lockkit_sql::{SqlLock, SqlOptions};

use crate::common::server::*;

const TTL: Duration = Duration::from_secs(4);

/// A server on which every user except the administrator needs a password.
struct Accounts {
    db: Db,
    directory: tempfile::TempDir,
}

impl Accounts {
    fn postgres() -> Self {
        let server = Postgres::start().unwrap();
        let rules = "local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n";
        std::fs::write(server.process().launch().persistent_dir().join("pg_hba.conf"), rules)
            .unwrap();
        // Once this setting is visible, the server has also reloaded the rules.
        server.reconfigure("work_mem", "5MB").unwrap();
        Self::with_user(Db::Postgres(server))
    }

    fn both() -> [Self; 2] {
        [Self::postgres(), Self::with_user(Db::MariaDb(MariaDb::start().unwrap()))]
    }

    fn with_user(db: Db) -> Self {
        let this = Self { db, directory: tempfile::tempdir().unwrap() };
        this.create("app", "one");
        this
    }

    fn create(&self, user: &str, password: &str) {
        self.db.sql(&match self.db {
            Db::Postgres(_) => format!("CREATE USER {user} SUPERUSER PASSWORD '{password}'"),
            Db::MariaDb(_) => format!(
                "CREATE USER {user}@'127.0.0.1' IDENTIFIED BY '{password}'; \
                 GRANT ALL ON *.* TO {user}@'127.0.0.1'"
            ),
        });
    }

    /// Changes the password of the user `app`.
    fn set_password(&self, password: &str) {
        self.db.sql(&match self.db {
            Db::Postgres(_) => format!("ALTER USER app PASSWORD '{password}'"),
            Db::MariaDb(_) => format!("ALTER USER app@'127.0.0.1' IDENTIFIED BY '{password}'"),
        });
    }

    /// `login` is the text before the `@`.
    fn url(&self, login: &str) -> String {
        let url = self.db.url();
        let scheme = url.split_once(':').unwrap().0;
        let rest = url.split_once('@').unwrap().1;
        format!("{scheme}://{login}@{rest}")
    }
}

/// Replaces a file atomically. Only its owner can read it.
fn write(path: &Path, contents: impl AsRef<[u8]>) {
    let file = tempfile::NamedTempFile::new_in(path.parent().unwrap()).unwrap();
    std::fs::write(&file, contents).unwrap();
    file.persist(path).unwrap();
}

async fn hold_briefly(lock: &SqlLock) -> Guard {
    lock.acquire(generous_request(KEY).ttl(TTL)).await.unwrap()
}

/// Drops the client's connections, and checks that it renews `guard` on a new one.
async fn assert_survives_reconnect(db: &Db, guard: &Guard) {
    assert!(db.kill_all_connections() > 0);
    let expiry = || db.sql("SELECT max(ends) FROM lockkit_claims");
    let before = expiry();
    eventually(TTL * 3, "the lock is renewed or lost", || expiry() != before || !guard.is_held())
        .await;
    assert!(guard.is_held(), "{}: {:?}", db.url(), guard.lost().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_file_is_read_again() {
    for server in Accounts::both() {
        let file = server.directory.path().join("password");
        write(&file, "one\n");
        let lock = client(&format!("{}?password_file={}", server.url("app"), file.display()));
        let guard = hold_briefly(&lock).await;
        server.set_password("two");
        write(&file, "two\n");
        assert_survives_reconnect(&server.db, &guard).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_replaces_the_user_and_the_password() {
    for server in Accounts::both() {
        server.create("next", "two");
        let current = Arc::new(Mutex::new(Credentials::from_password("one")));
        let lock = client(&server.url("app:outdated"));
        let shared = Arc::clone(&current);
        lock.core().set_credentials_provider(move || {
            std::future::ready(Ok::<_, CredentialsError>(shared.lock().unwrap().clone()))
        });
        let guard = hold_briefly(&lock).await;
        *current.lock().unwrap() = Credentials::new("next", "two");
        server.set_password("revoked");
        assert_survives_reconnect(&server.db, &guard).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_provider_is_named_in_the_error() {
    let server = Postgres::start().unwrap();
    let lock = client(&server.url());
    lock.core().set_credentials_provider(|| {
        std::future::ready(Err::<Credentials, CredentialsError>("the vault is sealed".into()))
    });
    let error = lock.ping().await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error}");
    assert!(error.to_string().contains("credentials provider"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_current_options_of_a_pool_are_used() {
    for server in Accounts::both() {
        let url = server.url("app:one");
        let settings = Settings::default();
        let options = SqlOptions::default();
        let (lock, rotate): (_, Box<dyn Fn() + Send>) = match server.db {
            Db::Postgres(_) => {
                let pool = sqlx::PgPool::connect_lazy(&url).unwrap();
                let next = (*pool.connect_options()).clone().password("two");
                let lock = SqlLock::from_postgres_pool(&pool, settings, options);
                (lock.unwrap(), Box::new(move || pool.set_connect_options(next.clone())))
            }
            Db::MariaDb(_) => {
                let pool = sqlx::MySqlPool::connect_lazy(&url).unwrap();
                let next = (*pool.connect_options()).clone().password("two");
                let lock = SqlLock::from_mysql_pool(&pool, settings, options);
                (lock.unwrap(), Box::new(move || pool.set_connect_options(next.clone())))
            }
        };
        let guard = hold_briefly(&lock).await;
        server.set_password("two");
        rotate();
        assert_survives_reconnect(&server.db, &guard).await;
        assert!(!lock.core().warnings().concat().contains("another server"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pool_that_moves_to_another_database_causes_a_warning() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE DATABASE other").unwrap();
    let pool = sqlx::PgPool::connect_lazy(&server.url()).unwrap();
    let lock = SqlLock::from_postgres_pool(&pool, Settings::default(), SqlOptions::default());
    pool.set_connect_options((*pool.connect_options()).clone().database("other"));
    let warnings = connect_warnings(&lock.unwrap()).await;
    assert!(warnings.contains("another server or database"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_in_the_database_that_a_pool_has_left_is_lost() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE DATABASE other").unwrap();
    let pool = sqlx::PgPool::connect_lazy(&server.url()).unwrap();
    let mut options = SqlOptions::default();
    options.strategy = lockkit_sql::Strategy::Advisory;
    let lock = SqlLock::from_postgres_pool(&pool, Settings::default(), options).unwrap();
    let guard = hold_briefly(&lock).await;
    pool.set_connect_options((*pool.connect_options()).clone().database("other"));
    // Each lock needs a connection of its own, so one of these opens a new one.
    let mut others = Vec::new();
    for n in 0..4 {
        others.push(lock.try_acquire(format!("other{n}").as_str()).await);
    }
    let lost = tokio::time::timeout(TTL * 2, guard.lost()).await;
    assert!(lost.is_ok(), "the lock is still renewed in the old database");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_passfile_is_read_again_also_for_notifications() {
    let server = Accounts::postgres();
    let file = server.directory.path().join("pgpass");
    write(&file, "127.0.0.1:*:postgres:app:one\n");
    let lock = client(&format!("{}?passfile={}", server.url("app"), file.display()));
    let guard = hold_briefly(&lock).await;
    server.set_password("two");
    write(&file, "127.0.0.1:*:postgres:app:two\n");
    assert_survives_reconnect(&server.db, &guard).await;

    let holder = grant(&client(&server.url("app:two")), "other").await;
    let waiter = tokio::spawn(lock.acquire(contended_request("other")));
    let listeners = "SELECT 1 FROM pg_stat_activity WHERE query LIKE 'LISTEN%'";
    eventually(TTL * 5, "the waiter listens", || !server.db.sql(listeners).is_empty()).await;
    holder.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_certificates_are_read_again() {
    let postgres = Postgres::builder().tls().start().unwrap();
    let mysql = MariaDb::builder().tls().start().unwrap();
    let certificates = [postgres.certificates(), mysql.certificates()].map(|c| c.unwrap().clone());
    for (db, old) in [Db::Postgres(postgres), Db::MariaDb(mysql)].into_iter().zip(certificates) {
        let directory = tempfile::tempdir().unwrap();
        let new = Certificates::make(directory.path()).unwrap();
        let (cert, key) = old.client();
        let url = format!("{}?sslcert={}&sslkey={}", db.url(), cert.display(), key.display());
        let lock = client(&url);
        let guard = hold_briefly(&lock).await;

        // Halfway through the rotation, the key does not match the certificate.
        write(&cert, std::fs::read(new.client().0).unwrap());
        assert_survives_reconnect(&db, &guard).await;
        let has_warned = || lock.core().warnings().concat().contains("previous certificates");
        eventually(TTL, "the client warns", has_warned).await;

        write(&key, std::fs::read(new.client().1).unwrap());
        // From now on, the server accepts only the new certificate.
        let trusted = std::fs::read(new.authority()).unwrap();
        match &db {
            Db::Postgres(server) => {
                std::fs::write(old.authority(), trusted).unwrap();
                server.reconfigure("work_mem", "5MB").unwrap();
            }
            Db::MariaDb(server) => {
                std::fs::write(old.server().0, std::fs::read(new.server().0).unwrap()).unwrap();
                std::fs::write(old.server().1, std::fs::read(new.server().1).unwrap()).unwrap();
                std::fs::write(old.authority(), trusted).unwrap();
                let is_mariadb = server.sql("SELECT version()").unwrap()[0].contains("MariaDB");
                db.sql(if is_mariadb { "FLUSH SSL" } else { "ALTER INSTANCE RELOAD TLS" });
            }
        }
        assert_survives_reconnect(&db, &guard).await;
    }
}
