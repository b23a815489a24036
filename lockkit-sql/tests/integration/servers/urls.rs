//! URLs of drivers, ORMs and providers reach the right database, and leave lockkit's sessions
//! intact.

use std::io::{Read, Write};
use std::net::TcpListener;

use conformance_tests::servers::{MariaDb, Postgres};
use lockkit_core::{DistributedLock, Error, LockExt};

use super::tls::{CONNECTED, assert_outcome};
use crate::common::server::*;

/// Not ASCII, so that a changed character set would select another lock.
const UNICODE_KEY: &str = "заказ:🔒\\'";

/// Checks that clients of all `urls` can acquire the key, but not while one of `plain` holds it.
async fn assert_share_locks(plain: &str, urls: &[String]) {
    let plain = client(plain);
    for url in urls {
        let lock = client(url);
        let guard = grant(&plain, UNICODE_KEY).await;
        let busy = lock.try_acquire(contended_request(UNICODE_KEY)).await;
        assert!(matches!(busy, Ok(None)), "{url}: {busy:?}");
        let page = lock.list("", None).await.unwrap();
        assert!(format!("{page:?}").contains("заказ"), "{url}: {page:?}");
        guard.release().await.unwrap();
        grant(&lock, UNICODE_KEY).await.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_urls_select_the_same_locks() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE DATABASE app").unwrap();
    let address = server.address();
    let port = server.port();
    let directory = server.process().launch().data().display().to_string();
    let encoded = directory.replace('/', "%2F");
    let plain = format!("postgres://postgres@{address}/app");
    let mut urls = vec![
        format!("postgres://postgres@/app?host={directory}&port={port}&sslmode=require"),
        format!("postgres://postgres@{encoded}:{port}/app"),
        format!("postgres://other@{address}/other?user=postgres&dbname=app"),
        format!("postgres://postgres@name.invalid:{port}/app?hostaddr=127.0.0.1"),
        format!("postgres://postgres@/app?host={directory}/none,127.0.0.1&port={port},{port}"),
    ];
    let queries = [
        "connect_timeout=10&target_session_attrs=read-write&ssl-mode=allow&channel_binding=prefer",
        "pgbouncer=true&connection_limit=1&schema=public&supa=base-pooler.x",
        "statement-cache-capacity=0&client_encoding=LATIN1&pool_max_conns=1",
        "options=-c+client_encoding%3DLATIN1+-c+bytea_output%3Descape\
         &options[standard_conforming_strings]=off&options[TimeZone]=Asia/Tokyo",
    ];
    urls.extend(queries.map(|query| format!("{plain}?{query}")));
    assert_share_locks(&plain, &urls).await;

    let tunnel = format!("{plain}?socket={directory}&sslmode=require");
    let error = client(&tunnel).ping().await.expect_err("`sslmode` was ignored");
    assert!(error.to_string().contains("TLS"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_urls_select_the_same_locks() {
    let server = MariaDb::start().unwrap();
    let socket = server.process().launch().data().join("admin.sock");
    let urls = [
        format!("mysql://root@/test?unix_socket={}", socket.display()),
        format!("mysql://{}/test?user=root&useSSL=false&parseTime=true", server.address()),
        format!("{}?charset=latin1&collation=latin1_bin&timezone=%2B09:00", server.url()),
        format!("{}?ssl-mode=PREFERRED&reconnect=true&autocommit=false", server.url()),
    ];
    assert_share_locks(&server.url(), &urls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_reach_the_session_but_do_not_override_lockkit() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE SCHEMA app").unwrap();
    let query = "search_path=app&application_name=my+api&options=-c+lock_timeout%3D0\
                 &options[default_transaction_isolation]=serializable";
    let lock = client(&format!("{}?{query}", server.url()));
    grant(&lock, KEY).await.release().await.unwrap();
    server
        .sql(
            "CREATE TABLE app.seen (settings text); \
             CREATE FUNCTION app.record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             INSERT INTO app.seen VALUES (concat_ws(', ', current_setting('application_name'), \
             current_setting('transaction_isolation'), current_setting('lock_timeout'))); \
             RETURN NULL; END $$; \
             CREATE TRIGGER record AFTER INSERT ON app.lockkit_claims \
             FOR EACH ROW EXECUTE FUNCTION app.record()",
        )
        .unwrap();
    let _guard = grant(&lock, "new").await;
    let seen = server.sql("SELECT DISTINCT settings FROM app.seen").unwrap();
    assert_eq!(seen, ["my api, read committed, 1s"]);

    for options in ["options=endpoint%3Dx", "options[unknown]=1", "options[work_mem]=much"] {
        let error = client(&format!("{}?{options}", server.url())).ping().await.unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{options}: {error}");
        assert!(error.to_string().contains("`options`"), "{options}: {error}");
    }
}

#[tokio::test]
async fn libpq_variables_supply_what_the_url_omits() {
    let server = Postgres::start().unwrap();
    let rules = "local all all trust\nhost app app 127.0.0.1/32 scram-sha-256\n";
    std::fs::write(server.process().launch().persistent_dir().join("pg_hba.conf"), rules).unwrap();
    // Once this setting is visible, the server has also reloaded the rules.
    server.reconfigure("work_mem", "5MB").unwrap();
    server.sql("CREATE USER app SUPERUSER PASSWORD 'secret'").unwrap();
    server.sql("CREATE DATABASE app").unwrap();
    let port = server.port().to_string();
    let passfile = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&passfile, format!("127.0.0.1:{port}:app:app:secret\n")).unwrap();
    let passfile = passfile.path().to_str().unwrap();
    for (last, expected) in [
        (("PGPASSWORD", "secret"), CONNECTED),
        (("PGPASSFILE", passfile), CONNECTED),
        (("PGPASSWORD", "wrong"), "password"),
    ] {
        let env = [
            ("PGHOST", "127.0.0.1"),
            ("PGPORT", &port),
            ("PGUSER", "app"),
            ("PGDATABASE", "app"),
            ("PGCONNECT_TIMEOUT", "20"),
            last,
        ];
        assert_outcome("postgres://", &env, expected).await;
    }
}

/// Starts a server that greets each client and then requests the cleartext plugin.
fn cleartext_server() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let packet = |sequence: u8, body: &[u8]| [&[body.len() as u8, 0, 0, sequence], body].concat();
    let greeting = [
        &b"\x0a8.0.0\0\x01\0\0\0abcdefgh\0"[..],
        // The capabilities, without TLS, around the collation and the status.
        b"\xff\xf7\x2d\x02\0\x08\0\x15\0\0\0\0\0\0\0\0\0\0",
        b"ijklmnopqrst\0mysql_native_password\0",
    ]
    .concat();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(&packet(0, &greeting));
            let _ = stream.read(&mut [0; 1024]);
            let _ = stream.write_all(&packet(2, b"\xfemysql_clear_password\0"));
            let mut rest = Vec::new();
            let _ = stream.read_to_end(&mut rest);
        }
    });
    port
}

#[tokio::test]
async fn the_cleartext_plugin_needs_consent_and_tls() {
    let url = format!("mysql://app:secret@127.0.0.1:{}/test", cleartext_server());
    let error = connect_error(&url).await;
    assert!(error.contains("`cleartext_password=true`"), "{error}");
    let error = connect_error(&format!("{url}?cleartext_password=true&sslmode=require")).await;
    assert!(error.contains("TLS"), "{error}");
}
