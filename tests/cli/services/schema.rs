//! `lockkit schema`, and the tables that `lockkit doctor` finds missing, on PostgreSQL and MariaDB.

use conformance_tests::servers::{MariaDb, Postgres};
use lockkit::sql::{Strategy, mysql_schema, postgres_schema};

use super::Cli;

#[test]
fn the_printed_schema_is_sufficient_for_every_strategy() {
    let postgres = Postgres::start().unwrap();
    let mariadb = MariaDb::start().unwrap();
    let cli = Cli::new("");
    for strategy in ["table", "version", "for-update", "advisory"] {
        let print = |database| cli.expect(0, &["schema", database, "--strategy", strategy]).stdout;
        postgres.sql(&print("postgres")).unwrap();
        mariadb.sql(&format!("USE test; {}", print("mysql"))).unwrap();
        for server in [postgres.url(), mariadb.url()] {
            let url = format!("{server}?migrate=false&strategy={strategy}");
            cli.expect(0, &["run", "--url", &url, "--once-per=1d", strategy, "--", "true"]);
        }
    }
    postgres.sql("SELECT fence FROM lockkit_fences").unwrap();
    mariadb.sql("SELECT fence FROM test.lockkit_fences").unwrap();
}

/// Returns the findings about features that will not work, which must not be warnings.
fn unusable(url: &str) -> Vec<String> {
    let output = Cli::new(url).start(&["doctor"]).wait();
    assert!(matches!(output.code, Some(0 | 1)), "{output:?}");
    let findings = output.stdout.lines().filter(|line| line.contains("will not work"));
    findings.map(|line| line.strip_prefix("NOTE     ").unwrap().to_owned()).collect()
}

/// `server` is the URL of the administrator, and `sql` runs statements in its database.
fn assert_remedies_work(server: &str, sql: impl Fn(&str)) {
    sql("CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE ON lockkit_versions TO app");
    let admin = format!("{server}?strategy=version&op_timeout=10s");
    let app = admin.replace("postgres@", "app@").replace("root@", "app@");
    let checks = |url: &str| -> Vec<String> {
        unusable(url).iter().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect()
    };
    assert_eq!(checks(&format!("{admin}&migrate=false")), ["jobs", "fences"]);
    assert_eq!(checks(&admin), ["fences"], "the first lock creates the table of jobs");
    sql("DROP TABLE lockkit_versions_watermarks");

    let findings = unusable(&app).join("\n").replace("user_name", "app");
    let quoted = |start| findings.split('`').filter(move |part| part.starts_with(start));
    quoted("CREATE").for_each(&sql);
    assert_eq!(checks(&app), ["jobs", "fences"], "the privileges are still missing");
    quoted("GRANT").for_each(&sql);
    assert_eq!(checks(&app), [""; 0]);
    Cli::new(&app).expect(0, &["run", "--once-per=1d", "key", "--", "true"]);
}

#[test]
fn doctor_gives_the_statements_that_jobs_and_fencing_checks_need() {
    let postgres = Postgres::start().unwrap();
    postgres.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC").unwrap();
    postgres.sql(&postgres_schema(Strategy::Version, None).unwrap()).unwrap();
    assert_remedies_work(&postgres.url(), |text| drop(postgres.sql(text).unwrap()));

    // Every user has all privileges on the database `test`.
    let mariadb = MariaDb::start().unwrap();
    mariadb.sql("CREATE DATABASE locks").unwrap();
    let sql = |text: &str| drop(mariadb.sql(&format!("USE locks; {text}")).unwrap());
    sql(&mysql_schema(Strategy::Version, None).unwrap());
    assert_remedies_work(&mariadb.url().replace("/test", "/locks"), sql);
}
