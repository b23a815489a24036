//! `failover-safe` on a PostgreSQL primary with a standby.

use conformance_tests::servers::Postgres;

use super::Cli;

const REQUIRE: [&str; 2] = ["--require", "failover-safe"];
/// The requirement on the command line, in the configuration, and added to a named lock.
const SOURCES: [&[&str]; 3] =
    [&REQUIRE, &["--lock", "safe"], &["--lock", "any", "--require", "failover-safe"]];

#[test]
fn an_asynchronous_standby_warns_or_is_refused() {
    let primary = Postgres::start().unwrap();
    let standby = primary.standby().unwrap();
    let url = format!("{}?op_timeout=10s", primary.url());
    let cli = Cli::new(&url);
    let config = format!(
        "[lock.any]\nurl = '{url}'\n[lock.safe]\nurl = '{url}'\nrequire = ['failover-safe']"
    );
    cli.sandbox.write("lockkit.toml", &config);

    let output = cli.expect(0, &["run", "key", "--", "true"]);
    assert_eq!(output.warnings_with("asynchronous"), 1, "{output:?}");
    let output = cli.expect(1, &["doctor"]);
    let warnings = output.stdout.lines().filter(|line| line.starts_with("WARNING"));
    assert_eq!(warnings.filter(|line| line.contains("asynchronous")).count(), 1, "{output:?}");
    assert!(output.stdout.contains("safe if synchronous"), "{output:?}");

    let assert_refused = |command: &str, flags: &[&str], operands: &[&str]| {
        let output = cli.start(&[&[command], flags, operands].concat()).wait();
        assert_eq!(
            output.code,
            Some(64),
            "the deployment was not refused: {command} {flags:?}: {output:?}"
        );
        let text = if command == "doctor" { &output.stdout } else { &output.stderr };
        assert!(text.contains("failover safety on this deployment"), "{output:?}");
    };
    for flags in SOURCES {
        assert_refused("run", flags, &["key", "--", "touch", "ran"]);
        assert_refused("inspect", flags, &["key"]);
        assert_refused("watch", flags, &["key"]);
        assert_refused("list", flags, &[]);
        assert_refused("release", flags, &["--force", "--yes", "key"]);
        assert_refused("doctor", flags, &[]);
    }
    assert_refused("compare", &REQUIRE, &[&url]);
    assert!(!cli.sandbox.exists("ran"));

    primary.make_synchronous(&standby).unwrap();
    for flags in SOURCES {
        let output = cli.expect(0, &[&["run"], flags, &["key", "--", "true"]].concat());
        assert_eq!(output.warnings_with("asynchronous"), 0, "{output:?}");
    }
}
