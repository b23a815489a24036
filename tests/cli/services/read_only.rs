//! Commands that only read work for a user who may only read, and create nothing.

use conformance_tests::servers::{MariaDb, Postgres, Redis};

use super::Cli;
use crate::reports::REPORTS;
use crate::sandbox::wait_until;

fn report_on_empty_store(url: &str) {
    for (args, code) in REPORTS {
        Cli::new(url).expect(code, args);
    }
}

/// The reader gets the exit code `refusal` if it tries to lock.
fn check(writer: &str, reader: &str, refusal: i32) {
    let writer = Cli::new(writer);
    let (crashing, _) = writer.hold_with(&["--once-per", "1d", "--ttl", "4s", "backup"]);
    drop(crashing);
    writer.expect(0, &["run", "--once-per", "1d", "report", "--", "true"]);
    let _holder = writer.hold("stock");
    let reader = Cli::new(reader);
    for (args, expected) in
        [(&["inspect", "stock"][..], "lockkit run"), (&["list"], "stock"), (&["jobs"], "report")]
    {
        let output = reader.expect(0, args);
        assert!(output.stdout.contains(expected), "{args:?}: {output:?}");
    }
    wait_until("the reader sees the crash", || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        reader.expect(0, &["jobs", "backup"]).stdout.contains("crashed")
    });
    reader.expect(1, &["jobs", "--check", "--grace", "0s", "backup"]);
    reader.expect(1, &["inspect", "backup"]);
    let listed = reader.expect(0, &["list", "backup"]);
    assert!(listed.stdout.is_empty() && listed.warnings_with("sequence") == 0, "{listed:?}");
    reader.expect(refusal, &["run", "--no-wait", "other", "--", "true"]);
}

fn check_redis(scheme: &str, servers: &[Redis]) {
    let command = "ACL SETUSER reader on >pw ~* &* +@read +@connection +eval_ro +evalsha_ro +time";
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("{scheme}://{}", hosts.join(","));
    report_on_empty_store(&url);
    for server in servers {
        let persistence = server.command(&["INFO", "persistence"]).unwrap().text();
        let is_unchanged = persistence.lines().any(|line| line == "rdb_changes_since_last_save:0");
        assert!(is_unchanged, "{persistence}");
        server.command(&command.split(' ').collect::<Vec<_>>()).unwrap();
    }
    check(&url, &url.replace("://", "://reader:pw@"), 77);
}

#[test]
fn redis() {
    check_redis("redis", &[Redis::start().unwrap()]);
}

#[test]
fn redlock() {
    check_redis("redlock", &[(); 3].map(|()| Redis::start().unwrap()));
}

#[test]
fn postgres() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER reader IN ROLE pg_read_all_data").unwrap();
    for strategy in ["table", "version"] {
        report_on_empty_store(&format!("{}?strategy={strategy}", server.url()));
    }
    for strategy in ["for-update", "advisory"] {
        Cli::new(&format!("{}?strategy={strategy}", server.url())).expect(0, &["jobs"]);
    }
    assert_eq!(
        server.sql("SELECT count(*) FROM pg_class WHERE relname ~ 'lockkit'").unwrap(),
        ["0"]
    );
    check(&server.url(), &server.url().replace("postgres@", "reader@"), 77);
}

#[test]
fn a_check_names_the_jobs_whose_holder_it_cannot_see() {
    let server = Postgres::start().unwrap();
    let logins = "CREATE USER reader IN ROLE pg_read_all_data; \
                  CREATE USER restricted IN ROLE pg_read_all_data; \
                  ALTER USER restricted SET default_transaction_read_only = on";
    server.sql(logins).unwrap();

    for (strategy, table) in [("advisory", "a"), ("for-update", "f"), ("table", "hidden")] {
        let url = format!("{}?strategy={strategy}&table={table}", server.url());
        let writer = Cli::new(&url);
        writer.expect(1, &["run", "--once-per", "1d", "retried", "--", "false"]);
        let _runs = ["first", "retried"].map(|key| writer.hold_with(&["--once-per", "1d", key]));
        server.sql("ALTER TABLE IF EXISTS hidden ENABLE ROW LEVEL SECURITY").unwrap();
        writer.expect(0, &["jobs", "--strict"]);

        for login in ["reader@", "restricted@"] {
            let url = url.replace("postgres@", login);
            let reader = Cli::new(&url);
            let gap = "is running or has crashed: `first`";

            let output = reader.expect(0, &["jobs", "--check", "--json", "--grace", "0s", "first"]);
            assert_eq!(output.warnings_with(gap), 1, "{output:?}");
            let job: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
            assert!(job["state"] == "unknown" && job["overdue"].is_null(), "{job}");
            assert!(job["holder_error"].is_string(), "{job}");

            let strict = reader.expect(1, &["jobs", "--strict", "first"]);
            assert!(strict.stderr.contains(gap), "{strict:?}");
            reader.expect(1, &["jobs", "--check", "--grace", "0s", "retried"]);
        }
    }
}

#[test]
fn reports_fail_if_row_security_hides_their_rows() {
    let server = Postgres::start().unwrap();
    Cli::new(&server.url()).expect(0, &["run", "--once-per", "1d", "key", "--", "true"]);
    let hide = "CREATE USER reader IN ROLE pg_read_all_data; \
                ALTER TABLE lockkit_claims ENABLE ROW LEVEL SECURITY; \
                ALTER TABLE lockkit_claims_watermarks ENABLE ROW LEVEL SECURITY";
    server.sql(hide).unwrap();

    let url = server.url().replace("postgres@", "reader@");
    for args in [&["inspect", "key"][..], &["watch", "key"], &["list"], &["jobs", "--check"]] {
        let output = Cli::new(&url).expect(77, args);
        assert!(output.stdout.is_empty() && output.stderr.contains("CREATE POLICY"), "{output:?}");
    }
}

#[test]
fn a_read_only_postgres_login_reads_only_from_the_primary() {
    let server = Postgres::start().unwrap();
    let login = "CREATE USER reader IN ROLE pg_read_all_data; \
                 ALTER USER reader SET default_transaction_read_only = on";
    server.sql(login).unwrap();
    let as_reader = |server: &Postgres| server.url().replace("postgres@", "reader@");
    check(&server.url(), &as_reader(&server), 69);

    let standby = server.standby().unwrap();
    Cli::new(&as_reader(&standby)).expect(69, &["jobs"]);
    server.reconfigure("default_transaction_read_only", "on").unwrap();
    Cli::new(&server.url()).expect(69, &["jobs"]);
}

#[test]
fn mariadb() {
    let server = MariaDb::start().unwrap();
    // Every user has all privileges on the database `test`.
    server
        .sql("CREATE DATABASE locks; CREATE USER reader; GRANT SELECT ON locks.* TO reader")
        .unwrap();
    let address = server.address();
    let url = format!("mysql://root@{address}/locks");
    report_on_empty_store(&url);
    assert!(server.sql("SHOW TABLES IN locks").unwrap().is_empty());
    check(&url, &format!("mysql://reader@{address}/locks"), 77);
}

#[cfg(feature = "k8s")]
#[test]
fn kubernetes() {
    let namespace = conformance_tests::servers::Kubernetes::shared().unwrap().namespace().unwrap();
    let users = [&["*"][..], &["get", "list"]].map(|verbs| namespace.user(verbs).unwrap());
    let [writer, reader] = users.each_ref().map(|user| {
        format!("k8s://{}?kubeconfig={}", namespace.name(), user.kubeconfig().display())
    });
    report_on_empty_store(&writer);
    assert!(namespace.leases().unwrap().is_empty());
    check(&writer, &reader, 77);
}
