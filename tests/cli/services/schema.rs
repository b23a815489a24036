//! `lockkit schema` with `migrate=false` on PostgreSQL and MariaDB.

use conformance_tests::servers::{MariaDb, Postgres};

use super::Cli;

#[test]
fn the_printed_schema_is_sufficient_for_every_strategy() {
    let (postgres, mariadb) = (Postgres::start().unwrap(), MariaDb::start().unwrap());
    let cli = Cli::new("");
    for strategy in ["table", "version", "for-update", "advisory"] {
        let print = |database| cli.expect(0, &["schema", database, "--strategy", strategy]).stdout;
        postgres.sql(&print("postgres")).unwrap();
        mariadb.sql(&format!("USE test; {}", print("mysql"))).unwrap();
        for server in [postgres.url(), mariadb.url()] {
            let url = format!("{server}?migrate=false&strategy={strategy}");
            cli.expect(0, &["run", "--url", &url, "key", "--", "true"]);
        }
    }
}
