//! Commands that only read work for a user who may only read.

use conformance_tests::servers::{MariaDb, Postgres, Redis};

use super::Cli;

fn check(writer: &str, reader: &str) {
    let writer = Cli::new(writer);
    writer.expect(0, &["run", "--once-per", "1d", "report", "--", "true"]);
    let _holder = writer.hold("stock");
    let reader = Cli::new(reader);
    for (args, expected) in
        [(&["inspect", "stock"][..], "lockkit run"), (&["list"], "stock"), (&["jobs"], "report")]
    {
        let output = reader.expect(0, args);
        assert!(output.stdout.contains(expected), "{args:?}: {output:?}");
    }
    reader.expect(77, &["run", "--no-wait", "other", "--", "true"]);
}

#[test]
fn redis() {
    let server = Redis::start().unwrap();
    let command = "ACL SETUSER reader on >pw ~* &* +@read +@connection +eval_ro +evalsha_ro +time";
    server.command(&command.split(' ').collect::<Vec<_>>()).unwrap();
    let address = server.address();
    check(&format!("redis://{address}"), &format!("redis://reader:pw@{address}"));
}

#[test]
fn postgres() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER reader IN ROLE pg_read_all_data").unwrap();
    check(&server.url(), &server.url().replace("postgres@", "reader@"));
}

#[test]
fn mariadb() {
    let server = MariaDb::start().unwrap();
    // Every user has all privileges on the database `test`.
    server
        .sql("CREATE DATABASE locks; CREATE USER reader; GRANT SELECT ON locks.* TO reader")
        .unwrap();
    let address = server.address();
    check(&format!("mysql://root@{address}/locks"), &format!("mysql://reader@{address}/locks"));
}

#[cfg(feature = "k8s")]
#[test]
fn kubernetes() {
    let namespace = conformance_tests::servers::Kubernetes::shared().unwrap().namespace().unwrap();
    let users = [&["*"][..], &["get", "list"]].map(|verbs| namespace.user(verbs).unwrap());
    let [writer, reader] = users.each_ref().map(|user| {
        format!("k8s://{}?kubeconfig={}", namespace.name(), user.kubeconfig().display())
    });
    check(&writer, &reader);
}
