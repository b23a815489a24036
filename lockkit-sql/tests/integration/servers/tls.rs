//! TLS is never weaker than requested without a warning.

use std::path::Path;
use std::time::Duration;

use conformance_tests::servers::{Certificates, MariaDb, Postgres};
use conformance_tests::tls_checks::{check_rewritten_files, url_parameters};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error, Settings};
use lockkit_sql::{SqlLock, SqlOptions};
use tokio::process::Command;

use crate::common::server::*;

const URL: &str = "LOCKKIT_TEST_TLS_URL";
pub(super) const CONNECTED: &str = "outcome: connected";
const REJECTED: &str = "failed the TLS handshake";
const SYSTEM_ROOTS: &str = "system's root certificates";

#[tokio::test]
#[ignore = "not applicable: the entry point of a child process"]
async fn child() {
    let Ok(url) = std::env::var(URL) else { return };
    let connect = async {
        let lock = SqlLock::from_url(&ConnectUrl::parse(&url)?)?;
        lock.ping().await?;
        Ok::<_, Error>(lock.core().warnings())
    };
    match connect.await {
        Ok(warnings) => println!("{CONNECTED} {warnings:?}"),
        Err(error) => println!("{error}"),
    }
}

/// Connects in a process with only the variables `env`, and checks that it prints `expected`.
pub(super) async fn assert_outcome(url: &str, env: &[(&str, &str)], expected: &str) -> String {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["servers::tls::child", "--exact", "--ignored", "--nocapture"])
        .env_clear()
        .envs([(URL, url), ("HOME", "/nonexistent")])
        .envs(env.iter().copied())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(Duration::from_secs(30), output).await;
    let text = String::from_utf8(output.expect("the client hangs").unwrap().stdout).unwrap();
    assert!(text.contains(expected), "{url} with {env:?}: expected `{expected}`: {text}");
    text
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Adds the client certificate to `url`.
fn authenticated(url: &str, certificates: &Certificates) -> String {
    let (cert, key) = certificates.client();
    format!("{url}?tls_cert={}&tls_key={}", cert.display(), key.display())
}

#[tokio::test]
async fn libpq_variables_forbid_plaintext() {
    let server = Postgres::start().unwrap();
    let url = server.url();
    for (variable, expected) in [
        (("PGSSLMODE", "verify-full"), REJECTED),
        (("PGSSLMODE", "require"), REJECTED),
        (("PGREQUIRESSL", "1"), REJECTED),
        (("PGSSLROOTCERT", "system"), REJECTED),
        (("PGSSLMODE", "verify_full"), "`PGSSLMODE` must be"),
        (("PGSSLMODE", "allow"), CONNECTED),
        (("PGSSLMODE", ""), CONNECTED),
        (("PGCHANNELBINDING", "require"), "`PGCHANNELBINDING` is ignored"),
    ] {
        assert_outcome(&url, &[variable], expected).await;
    }
    let socket = format!("socket={}", server.process().launch().data().display());
    for params in ["sslmode=disable", &socket] {
        assert_outcome(&format!("{url}?{params}"), &[("PGSSLMODE", "require")], CONNECTED).await;
    }
}

#[tokio::test]
async fn libpq_root_certificates_are_used() {
    let server = Postgres::builder().tls().start().unwrap();
    let certificates = server.certificates().unwrap();
    let url = authenticated(&server.url(), certificates) + "&sslmode=require";
    let home = tempfile::tempdir().unwrap();
    let wrong = text(&Certificates::make(home.path()).unwrap().authority());
    let right = text(&certificates.authority());
    assert_outcome(&url, &[("PGSSLROOTCERT", &wrong)], REJECTED).await;
    assert_outcome(&url, &[("PGSSLROOTCERT", &right)], CONNECTED).await;
    assert_outcome(&url, &[("PGSSLROOTCERT", "/nonexistent")], "is not verified").await;
    for (roots, expected) in [(&right, CONNECTED), (&wrong, REJECTED)] {
        let env = [("PGSSLROOTCERT", "system"), ("SSL_CERT_FILE", roots)];
        assert_outcome(&url, &env, expected).await;
    }
    std::fs::create_dir(home.path().join(".postgresql")).unwrap();
    std::fs::copy(&wrong, home.path().join(".postgresql/root.crt")).unwrap();
    assert_outcome(&url, &[("HOME", &text(home.path()))], REJECTED).await;
}

#[tokio::test]
async fn a_ca_is_enforced_or_causes_a_warning() {
    let postgres = Postgres::builder().tls().start().unwrap();
    let mysql = MariaDb::builder().tls().start().unwrap();
    let first = postgres.certificates().unwrap();
    let second = mysql.certificates().unwrap();
    for (url, own, other) in [(postgres.url(), first, second), (mysql.url(), second, first)] {
        let url = authenticated(&url, own);
        let right = text(&own.authority());
        let wrong = text(&other.authority());
        let with = |mode: &str, ca: &str| format!("{url}&sslmode={mode}&tls_ca={ca}");
        let error = client(&with("require", &wrong)).ping().await.expect_err("the CA is ignored");
        assert!(error.to_string().contains(REJECTED), "{error}");
        assert_outcome(&with("require", &right), &[], CONNECTED).await;
        assert_outcome(&with("prefer", &wrong), &[], "is not verified").await;
        let roots = [("SSL_CERT_FILE", right.as_str())];
        assert_outcome(&with("verify-full", &wrong), &roots, SYSTEM_ROOTS).await;
        assert_outcome(&format!("{url}&sslmode=verify-ca"), &roots, "any host").await;
        let pinned = assert_outcome(&with("verify-full", &right), &roots, CONNECTED).await;
        assert!(!pinned.contains(SYSTEM_ROOTS), "{pinned}");
    }

    let url = format!("{}?sslmode=require&ssl-ca={}", postgres.url(), text(&second.authority()));
    let postgres_pool = sqlx::PgPool::connect_lazy(&url).unwrap();
    let url = format!("{}?ssl-mode=required&ssl-ca={}", mysql.url(), text(&first.authority()));
    let mysql_pool = sqlx::MySqlPool::connect_lazy(&url).unwrap();
    for lock in [
        SqlLock::from_postgres_pool(&postgres_pool, Settings::default(), SqlOptions::default()),
        SqlLock::from_mysql_pool(&mysql_pool, Settings::default(), SqlOptions::default()),
    ] {
        let error = lock.unwrap().ping().await.unwrap_err();
        assert!(error.to_string().contains(REJECTED), "{error}");
    }
}

#[tokio::test]
async fn the_spellings_of_drivers_verify_the_server() {
    let postgres = Postgres::builder().tls().start().unwrap();
    let mysql = MariaDb::builder().tls().start().unwrap();
    let first = postgres.certificates().unwrap();
    let second = mysql.certificates().unwrap();
    for (url, own, other) in [(postgres.url(), first, second), (mysql.url(), second, first)] {
        let url = authenticated(&url, own);
        let right = text(&own.authority());
        let wrong = text(&other.authority());
        for query in ["sslmode=verify-full&sslrootcert", "ssl-mode=VERIFY_CA&ssl-ca", "ssl-ca"] {
            assert_outcome(&format!("{url}&{query}={right}"), &[], CONNECTED).await;
            assert_outcome(&format!("{url}&{query}={wrong}"), &[], REJECTED).await;
        }
        for query in ["sslrootcert=system", "sslaccept=strict"] {
            let url = format!("{url}&{query}");
            assert_outcome(&url, &[("SSL_CERT_FILE", &right)], CONNECTED).await;
            assert_outcome(&url, &[("SSL_CERT_FILE", &wrong)], REJECTED).await;
        }
        let env = [("PGSSLMODE", "verify-full"), ("PGSSLROOTCERT", &wrong)];
        assert_outcome(&format!("{url}&tls_insecure=true"), &env, "is not verified").await;
    }
}

#[tokio::test]
async fn ssl_true_verifies_the_certificate_and_the_host_name() {
    let postgres = Postgres::builder().tls().start().unwrap();
    let mysql = MariaDb::builder().tls().start().unwrap();
    let postgres_url = authenticated(&postgres.url(), postgres.certificates().unwrap());
    let mysql_url = authenticated(&mysql.url(), mysql.certificates().unwrap());
    // These reach the same servers under a name that their certificates lack.
    let postgres_alias = format!("{postgres_url}&host=other.invalid&hostaddr=127.0.0.1");
    let mysql_alias = format!("{mysql_url}&tls-sni-servername=other.invalid");

    for (url, alias, certificates) in [
        (&postgres_url, &postgres_alias, postgres.certificates()),
        (&mysql_url, &mysql_alias, mysql.certificates()),
    ] {
        let ca = text(&certificates.unwrap().authority());
        for (url, query, expected) in [
            (url, "ssl=true", REJECTED),
            (url, "ssl=true&sslrootcert=FILE", CONNECTED),
            (url, "ssl_ca=FILE", CONNECTED),
            (alias, "ssl=true&sslrootcert=FILE", REJECTED),
            (alias, "ssl=true&ssl_ca=FILE", REJECTED),
            (alias, "ssl=true&sslmode=require", CONNECTED),
            (alias, "ssl=true&sslmode=verify-ca&sslrootcert=FILE", CONNECTED),
            (alias, "ssl=true&ssl_ca=FILE&ssl_check_hostname=false", CONNECTED),
            (alias, "ssl_ca=FILE", CONNECTED),
        ] {
            let query = query.replace("FILE", &ca);
            assert_outcome(&format!("{url}&{query}"), &[], expected).await;
        }

        let roots = [("SSL_CERT_FILE", ca.as_str())];
        assert_outcome(&format!("{url}&ssl=true"), &roots, CONNECTED).await;
        assert_outcome(&format!("{alias}&ssl=true"), &roots, REJECTED).await;
    }

    let mariadb_url = mysql_url.replace("mysql:", "mariadb:");
    assert_outcome(&format!("{mysql_url}&useSSL=true"), &[], CONNECTED).await;
    assert_outcome(&format!("{mariadb_url}&useSSL=true"), &[], REJECTED).await;
}

#[tokio::test]
async fn the_last_valid_certificates_outlive_rewritten_files() {
    let postgres = Postgres::builder().tls().start().unwrap();
    let mysql = MariaDb::builder().tls().start().unwrap();
    for (url, server, certificates) in [
        (postgres.url(), postgres.address(), postgres.certificates()),
        (mysql.url(), mysql.address(), mysql.certificates()),
    ] {
        check_rewritten_files(server, certificates.unwrap(), |address, files| {
            let url = url.replace(&server.to_string(), &address.to_string());
            client(&format!("{url}?{}", url_parameters(files)))
        })
        .await;
    }
}

/// The timeout runs on the background runtime, so it fires only if that runtime is not blocked.
#[tokio::test]
async fn reading_the_system_roots_does_not_block_the_background_runtime() {
    let directory = tempfile::tempdir().unwrap();
    let fifo = text(&directory.path().join("roots.pem"));
    assert!(Command::new("mkfifo").arg(&fifo).status().await.unwrap().success());
    let postgres = Postgres::builder().tls().start().unwrap();
    let mysql = MariaDb::builder().tls().start().unwrap();
    for url in [postgres.url(), mysql.url()] {
        let url = format!("{url}?sslmode=verify-full&op_timeout=300ms");
        assert_outcome(&url, &[("SSL_CERT_FILE", &fifo)], "did not respond within 300").await;
    }
}
