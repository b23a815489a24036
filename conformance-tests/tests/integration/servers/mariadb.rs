//! The MariaDB server fixture.

use conformance_tests::servers::{Data, MariaDb, Program, Result};

const CLIENT: Program = Program { name: "mariadb", package: "mariadb-client" };

fn query_over_tcp(server: &MariaDb, options: &[&str], sql: &str) -> Result<String> {
    let port = format!("--port={}", server.port());
    let target = ["--no-defaults", "--host=127.0.0.1", "--user=root", "--batch", "-N", &port];
    CLIENT
        .run(&[&target[..], options, &["--execute", sql]].concat())
        .map(|output| output.trim().to_owned())
}

#[test]
fn runs_and_counts_statements() {
    let server = MariaDb::builder().set("max_connections", 33).start().unwrap();
    assert_eq!(server.sql("SELECT 1, 'a' UNION SELECT 2, 'b'").unwrap(), ["1\ta", "2\tb"]);
    assert_eq!(server.sql("SELECT @@max_connections").unwrap(), ["33"]);
    assert!(server.sql("nonsense").unwrap_err().to_string().contains("error in your SQL"));
    let before = server.status("Com_do").unwrap();
    query_over_tcp(&server, &[], "DO 1").unwrap();
    assert_eq!(server.status("Com_do").unwrap(), before + 1);
}

#[test]
fn commits_survive_a_restart_unless_the_data_is_cleared() {
    let server = MariaDb::start().unwrap();
    server.sql("CREATE TABLE test.t AS SELECT 1 AS n").unwrap();
    server.process().restart(Data::Kept).unwrap();
    assert_eq!(server.sql("SELECT n FROM test.t").unwrap(), ["1"]);
    server.process().restart(Data::Emptied).unwrap();
    server.sql("SELECT n FROM test.t").unwrap_err();
}

#[test]
fn a_connection_can_be_killed() {
    let server = MariaDb::start().unwrap();
    std::thread::scope(|scope| {
        let sleeping = scope.spawn(|| query_over_tcp(&server, &[], "SELECT SLEEP(60)"));
        while server.kill_connections("info LIKE 'SELECT SLEEP%'").unwrap() == 0 {}
        sleeping.join().unwrap().unwrap_err();
    });
}

#[test]
fn tls_is_required_when_enabled() {
    let server = MariaDb::builder().tls().start().unwrap();
    let authority = server.certificates().unwrap().authority();
    let authority = format!("--ssl-ca={}", authority.display());
    let options = [authority.as_str(), "--ssl-verify-server-cert"];
    assert_eq!(query_over_tcp(&server, &options, "SELECT 1").unwrap(), "1");
    query_over_tcp(&server, &["--skip-ssl"], "SELECT 1").unwrap_err();
}
