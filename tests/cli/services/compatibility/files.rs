//! The current CLI reads the files and tables of every release.

use conformance_tests::servers::{MariaDb, Postgres, Redis};
use serde_json::Value;

use super::fixture::Fixture;
use super::fixture::Version::{self, Current, Released};
use super::releases::{Release, since};

fn releases_since(format: u32) -> impl Iterator<Item = Version> {
    Release::since_format(format).map(Released)
}

/// The released CLI leaves a claim behind. The current one respects, reads and removes it.
fn check_stored_claim(fixture: &Fixture, release: Version, args: &str) {
    let run = format!("run --min-hold 10m {args} -- printenv LOCKKIT_FENCE");
    let token: u64 = fixture.expect(0, release, &run).trim().parse().unwrap();
    check_claim(fixture, args, token);
}

fn check_claim(fixture: &Fixture, args: &str, token: u64) {
    fixture.assert_busy(Current, args);

    let state = fixture.expect(0, Current, &format!("inspect --json {args}"));
    let state: Value = serde_json::from_str(&state).unwrap();
    assert_eq!(state["holder"]["fence"], token);

    fixture.expect(0, Current, &format!("release --fence {token} {args}"));
    assert!(fixture.hold(Current, args).release() > Some(token));
}

#[test]
#[ignore = "full tier: compatibility"]
fn sqlite_files() {
    for release in releases_since(since::CLAIMS) {
        for url in ["sqlite:locks.db", "sqlite:locks.db?strategy=version"] {
            check_stored_claim(&Fixture::new(Some(url)), release, "key");
        }
    }
}

/// Before 0.2.0, a command without a store used the file that `--local` selects.
#[test]
#[ignore = "full tier: compatibility"]
fn local_file() {
    for release in releases_since(since::CLAIMS) {
        let fixture = Fixture::new(None);
        let help = fixture.expect(0, release, "run --help");
        let flag = if help.contains("--local") { "--local" } else { "" };
        let token = fixture.hold(release, &format!("{flag} --min-hold 10m key")).release();
        check_claim(&fixture, "--local key", token.unwrap());
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn sql_tables_without_migration() {
    releases_since(since::CLAIMS).for_each(check_sql_tables);
}

fn check_sql_tables(release: Version) {
    let postgres = Postgres::start().unwrap();
    let mariadb = MariaDb::start().unwrap();
    for strategy in ["table", "version", "for-update", "advisory"] {
        let schema = |database| {
            let args = format!("schema {database} --strategy {strategy}");
            Fixture::new(None).expect(0, release, &args)
        };
        postgres.sql(&schema("postgres")).unwrap();
        mariadb.sql(&format!("USE test; {}", schema("mysql"))).unwrap();
        for server in [postgres.url(), mariadb.url()] {
            let url = format!("{server}?migrate=false&strategy={strategy}");
            let fixture = Fixture::new(Some(&url));
            // The claims of the other strategies end with their connection.
            if matches!(strategy, "table" | "version") {
                check_stored_claim(&fixture, release, "key");
            } else {
                fixture.hold(Current, "key").release();
            }
        }
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn config_file() {
    let config = r#"
        [lock.payments]
        url = "sqlite:payments.db?table=payments&ttl=1m"
        require = ["cp", "fenced"]
    "#;
    for release in releases_since(since::CLAIMS) {
        let fixture = Fixture::new(None);
        fixture.sandbox.write("lockkit.toml", config);
        check_stored_claim(&fixture, release, "--lock payments key");
        assert!(fixture.sandbox.exists("payments.db"));
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn compare_baseline() {
    releases_since(since::CLAIMS).for_each(check_baseline);
    releases_since(since::FAULTS_IN_REPORTS).for_each(check_fault_baseline);
    releases_since(since::FINDINGS_IN_REPORTS).for_each(check_findings_baseline);
}

fn check_baseline(release: Version) {
    let fixture = Fixture::new(None);
    let compare = "compare --duration 200ms --tasks 2 --workload uncontended,contended,handover";
    fixture.expect(0, release, &format!("{compare} --json old.json sqlite:locks.db"));
    // Only the format is under test, not the speed.
    let args = format!("{compare} --baseline old.json --max-regression 1000000% sqlite:locks.db");
    fixture.expect(0, Current, &format!("{args} --markdown new.md"));
    let report = fixture.sandbox.read("new.md");
    assert!(report.contains("Against the baseline"), "{report}");
}

/// The current CLI can only report these regressions if it has read the release's deployment and
/// fault results.
fn check_fault_baseline(release: Version) {
    let fixture = Fixture::new(None);
    let server = Redis::start().unwrap();
    let compare = format!(
        "compare --duration 100ms --tasks 2 --workload uncontended --fault-ttl 2s redis://{}",
        server.address()
    );
    fixture.expect(0, release, &format!("{compare} --fault drill=true --json old.json"));
    let compare = format!("{compare} --baseline old.json --max-regression 1000000%");
    fixture.expect(0, Current, &format!("{compare} --fault drill=true"));
    let address = server.address().to_string();
    let compare = compare.replace(&address, &format!("{address}?acknowledge=eviction"));
    let assert_regression = |flags: &str, cause: &str| {
        let output = fixture.run(Current, &format!("{compare} {flags}"));
        let (_, regressions) = output.stderr.split_once("less safe").unwrap_or_default();
        assert!(output.code == Some(1) && regressions.contains(cause), "{output:?}");
    };
    assert_regression("--fault drill=false", "drill");
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).unwrap();
    assert_regression("--fault drill=true", "evict");
}

/// Only the names of the release's findings show whether a change of durability is an improvement,
/// and only its verdict shows that correctness was lost.
fn check_findings_baseline(release: Version) {
    let fixture = Fixture::new(None);
    let redis = Redis::start().unwrap();
    let postgres = Postgres::builder().set("fsync", "on").start().unwrap();
    let compare = format!(
        "compare --duration 100ms --tasks 2 --workload uncontended redis://{} {}",
        redis.address(),
        postgres.url()
    );
    let set = |name, value| drop(redis.command(&["CONFIG", "SET", name, value]).unwrap());
    set("appendonly", "yes");
    set("appendfsync", "no");
    fixture.expect(0, release, &format!("{compare} --json old.json"));
    let compare = format!("{compare} --baseline old.json --max-regression 1000000%");
    set("appendfsync", "everysec");
    fixture.expect(0, Current, &compare);

    set("appendonly", "no");
    let standby = postgres.standby().unwrap();
    postgres.wait_until_replicated(&standby).unwrap();
    let output = fixture.run(Current, &compare);
    let (_, regressions) = output.stderr.split_once("less safe").unwrap_or_default();
    assert_eq!(output.code, Some(1), "{output:?}");
    for cause in ["redis: new", "the verdict changed from `correctness`"] {
        assert!(regressions.contains(cause), "{output:?}");
    }
}
