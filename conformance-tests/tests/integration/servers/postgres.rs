//! The PostgreSQL and `PgBouncer` fixtures.

use std::time::Duration;

use conformance_tests::servers::{Data, PgBouncer, Postgres, Program, Result, until};

const CLIENT: Program = Program { name: "psql", package: "postgresql-client" };

fn query_over_tcp(url: &str, sql: &str) -> Result<String> {
    CLIENT.run(&["--no-psqlrc", "-At", "-c", sql, url]).map(|output| output.trim().to_owned())
}

#[test]
fn runs_and_counts_statements() {
    let server = Postgres::builder().set("work_mem", "3MB").count_statements().start().unwrap();
    assert_eq!(server.sql("SELECT 1, 'a' UNION SELECT 2, 'b'").unwrap(), ["1\ta", "2\tb"]);
    assert_eq!(server.sql("SHOW work_mem").unwrap(), ["3MB"]);
    assert!(server.sql("nonsense").unwrap_err().to_string().contains("syntax error"));
    query_over_tcp(&server.url(), "SELECT length('seven')").unwrap();
    assert_eq!(server.statements("SELECT length($1)").unwrap(), 1);
}

#[test]
fn a_crash_closes_connections_but_keeps_commits() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE TABLE t AS SELECT 1 AS n").unwrap();
    let url = server.url();
    let sleeping = std::thread::spawn(move || query_over_tcp(&url, "SELECT pg_sleep(60)"));
    let asleep = || server.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    while asleep().unwrap().is_empty() {}
    server.process().stop().unwrap();
    server.process().resume().unwrap();
    assert_eq!(asleep().unwrap().len(), 1);
    server.process().restart(Data::Kept).unwrap();
    sleeping.join().unwrap().unwrap_err();
    assert_eq!(server.sql("SELECT n FROM t").unwrap(), ["1"]);
    server.shut_down().unwrap();
    server.process().start_again(Data::Emptied).unwrap();
    server.sql("SELECT n FROM t").unwrap_err();
}

/// Leaked System V segments add up to the system's limit, at which no server can start.
#[test]
fn a_killed_server_leaks_no_shared_memory() {
    let server = Postgres::start().unwrap();
    server.process().restart(Data::Emptied).unwrap();
    let pid = server.process().pid().to_string();
    let dynamic_segments = server.process().launch().data().join("pg_dynshmem");
    assert_ne!(dynamic_segments.read_dir().unwrap().count(), 0, "they must not be in /dev/shm");
    // The fifth column is the process that created the segment.
    let has_segment = || {
        let segments = std::fs::read_to_string("/proc/sysvipc/shm").unwrap();
        segments.lines().any(|line| line.split_whitespace().nth(4) == Some(&pid))
    };
    assert!(has_segment());
    drop(server);
    until("removal of the segment", Duration::from_secs(10), || Ok(!has_segment())).unwrap();
}

#[test]
fn a_connection_can_be_killed() {
    let server = Postgres::start().unwrap();
    let url = server.url();
    let sleeping = std::thread::spawn(move || query_over_tcp(&url, "SELECT pg_sleep(60)"));
    while server.kill_connections("wait_event = 'PgSleep'").unwrap() == 0 {}
    sleeping.join().unwrap().unwrap_err();
}

#[test]
fn tls_requires_a_client_certificate() {
    let server = Postgres::builder().tls().start().unwrap();
    let files = server.certificates().unwrap();
    let (certificate, key) = files.client();
    let without_cert =
        format!("{}?sslmode=verify-full&sslrootcert={}", server.url(), files.authority().display());
    let with_cert =
        format!("{without_cert}&sslcert={}&sslkey={}", certificate.display(), key.display());
    assert_eq!(query_over_tcp(&with_cert, "SELECT 1").unwrap(), "1");
    query_over_tcp(&without_cert, "SELECT 1").unwrap_err();
    query_over_tcp(&format!("{}?sslmode=disable", server.url()), "SELECT 1").unwrap_err();
    assert_eq!(server.sql("SELECT 1").unwrap(), ["1"]);
}

#[test]
fn the_pooler_forwards_queries_to_the_server() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let query = "SELECT inet_server_port()";
    assert_eq!(query_over_tcp(&pooler.url(), query).unwrap(), server.port().to_string());
}
