//! The current CLI reads the files and tables of the released one.

use conformance_tests::servers::{MariaDb, Postgres, Redis};
use serde_json::Value;

use super::fixture::Version::{Current, Released};
use super::fixture::{Fixture, released_format};

/// The released CLI leaves a claim behind. The current one respects, reads and removes it.
fn check_stored_claim(fixture: &Fixture, args: &str) {
    let run = format!("run --min-hold 10m {args} -- printenv LOCKKIT_FENCE");
    let token: u64 = fixture.expect(0, Released, &run).trim().parse().unwrap();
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
    for url in [None, Some("sqlite:locks.db"), Some("sqlite:locks.db?strategy=version")] {
        check_stored_claim(&Fixture::new(url), "key");
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn sql_tables_without_migration() {
    let (postgres, mariadb) = (Postgres::start().unwrap(), MariaDb::start().unwrap());
    for strategy in ["table", "version", "for-update", "advisory"] {
        let schema = |database| {
            let args = format!("schema {database} --strategy {strategy}");
            Fixture::new(None).expect(0, Released, &args)
        };
        postgres.sql(&schema("postgres")).unwrap();
        mariadb.sql(&format!("USE test; {}", schema("mysql"))).unwrap();
        for server in [postgres.url(), mariadb.url()] {
            let url = format!("{server}?migrate=false&strategy={strategy}");
            let fixture = Fixture::new(Some(&url));
            fixture.hold(Current, "key").release();
            // The claims of the other strategies end with their connection.
            if matches!(strategy, "table" | "version") {
                check_stored_claim(&fixture, "key");
            }
        }
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn config_file() {
    let fixture = Fixture::new(None);
    let config = r#"
        [lock.payments]
        url = "sqlite:payments.db?table=payments&ttl=1m"
        require = ["cp", "fenced"]
    "#;
    fixture.sandbox.write("lockkit.toml", config);
    check_stored_claim(&fixture, "--lock payments key");
    assert!(fixture.sandbox.exists("payments.db"));
}

#[test]
#[ignore = "full tier: compatibility"]
fn compare_baseline() {
    let fixture = Fixture::new(None);
    let compare = "compare --duration 200ms --tasks 2 --workload uncontended,contended,handover";
    fixture.expect(0, Released, &format!("{compare} --json old.json sqlite:locks.db"));
    // Only the format is under test, not the speed.
    let args = format!("{compare} --baseline old.json --max-regression 1000000% sqlite:locks.db");
    let report = fixture.expect(0, Current, &args);
    assert!(report.contains("Against the baseline"), "{report}");
    if released_format() >= 3 {
        check_fault_baseline();
    }
    if released_format() >= 4 {
        check_findings_baseline();
    }
}

/// The current CLI can only report these regressions if it has read the release's deployment and
/// fault results.
fn check_fault_baseline() {
    let fixture = Fixture::new(None);
    let server = Redis::start().unwrap();
    let compare = format!(
        "compare --duration 100ms --tasks 2 --workload uncontended --fault-ttl 2s redis://{}",
        server.address()
    );
    fixture.expect(0, Released, &format!("{compare} --fault drill=true --json old.json"));
    let compare = format!("{compare} --baseline old.json --max-regression 1000000%");
    fixture.expect(0, Current, &format!("{compare} --fault drill=true"));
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
fn check_findings_baseline() {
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
    fixture.expect(0, Released, &format!("{compare} --json old.json"));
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
