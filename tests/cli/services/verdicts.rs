//! Findings and verdicts on real deployments: safe ones raise no alarm, and the gate catches changes.

use conformance_tests::servers::{Etcd, MariaDb, Postgres, Redis, Zookeeper};
use serde_json::Value;

use super::Cli;
use crate::sandbox::Output;

/// Uses a deployment that follows its page, beside other traffic. It must raise no warning, apart
/// from acknowledged ones. Returns the verdict.
#[track_caller]
fn check_safe(url: &str, requirement: &str) -> Value {
    let cli = Cli::new(url);
    let (_other, _) = cli.hold("other");
    let _waiter = cli.start(&["run", "other", "--", "true"]);
    let job = ["run", "--require", requirement, "--once-per", "1d", "job", "--", "true"];
    assert_eq!(cli.expect(0, &job).stderr, "");
    let mut report = cli.doctor();
    for finding in report["findings"].as_array().unwrap() {
        // On a busy machine, a hand-over can be too slow to show its notification.
        let is_excused = finding["acknowledged"] == true || finding["name"] == "notifications";
        assert!(finding["severity"] == "ok" || is_excused, "{finding}");
    }
    report["verdict"]["rating"].take()
}

fn durable_redis() -> Redis {
    Redis::builder().append_only().set("appendfsync", "always").start().unwrap()
}

fn durable_postgres() -> Postgres {
    Postgres::builder().set("fsync", "on").start().unwrap()
}

fn add_redis_user(server: &Redis, rules: &str) -> String {
    let command = format!("ACL SETUSER app on >pw ~lockkit:* &lockkit:* {rules}");
    server.command(&command.split(' ').collect::<Vec<_>>()).unwrap();
    format!("redis://app:pw@{}", server.address())
}

#[test]
fn a_safe_redis_causes_no_warning() {
    let server = durable_redis();
    let url = add_redis_user(&server, "+@all -@dangerous +info +role");
    assert_eq!(check_safe(&url, "fenced"), "efficiency_only");
}

#[test]
fn a_safe_postgres_causes_no_warning() {
    let primary = durable_postgres();
    let standby = primary.standby().unwrap();
    primary.make_synchronous(&standby).unwrap();
    primary.sql("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app").unwrap();
    let url = format!("postgres://app@{}/postgres?op_timeout=5s", primary.address());
    assert_eq!(check_safe(&url, "failover-safe"), "correctness");
}

#[test]
fn a_safe_mariadb_causes_no_warning() {
    let server = MariaDb::start().unwrap();
    let setup = "SET GLOBAL innodb_flush_log_at_trx_commit = 1; CREATE USER app IDENTIFIED BY 'pw'; \
                 GRANT SELECT, INSERT, UPDATE, DELETE, CREATE ON test.* TO app";
    server.sql(setup).unwrap();
    let url = format!("mysql://app:pw@{}/test?op_timeout=5s", server.address());
    assert_eq!(check_safe(&url, "failover-safe"), "correctness");
}

#[test]
fn a_safe_zookeeper_causes_no_warning() {
    let server = Zookeeper::builder().set("forceSync", "yes").start().unwrap();
    let url = format!("zk://{}/locks?ttl=4s", server.address());
    assert_eq!(check_safe(&url, "failover-safe"), "correctness");
}

#[cfg(feature = "k8s")]
#[test]
fn a_safe_kubernetes_causes_no_warning() {
    assert_eq!(check_safe(&super::kubernetes::new_url(), "failover-safe"), "correctness");
}

/// The installed version may be one that revokes live leases.
#[test]
fn an_acknowledged_finding_still_decides_the_verdict() {
    let server = Etcd::start().unwrap();
    let url = format!("etcd://{}?acknowledge=lease-revocation", server.address());
    let rating = check_safe(&url, "failover-safe");
    let is_old = Cli::new(&url).doctor()["severity"] == "warning";
    assert_eq!(rating, if is_old { "efficiency_only" } else { "correctness" });
}

#[test]
fn an_acknowledgement_silences_a_warning_but_not_a_requirement() {
    let primary = durable_postgres();
    let standby = primary.standby().unwrap();
    primary.wait_until_replicated(&standby).unwrap();
    let run = ["run", "key", "--", "true"];
    assert_eq!(Cli::new(&primary.url()).expect(0, &run).warnings_with("[replication]"), 1);

    let url = format!("{}?acknowledge=eviction,replication", primary.url());
    let cli = Cli::new(&url);
    assert_eq!(cli.expect(0, &run).stderr, "");
    cli.expect(64, &["run", "--require", "failover-safe", "key", "--", "true"]);
    let refused = cli.expect(64, &["doctor", "--require", "failover-safe"]).stdout;
    assert!(
        refused.contains("Verdict: efficiency only: the server has an asynchronous"),
        "{refused}"
    );
    let report = cli.expect(1, &["doctor"]).stdout;
    let last = report.lines().last().unwrap();
    assert!(report.contains("[replication, acknowledged]"), "{report}");
    assert!(last.starts_with("Verdict: efficiency only: the server has an asynchronous"), "{last}");

    let gate = ["doctor", "--allow-acknowledged"];
    // On a busy machine, a hand-over can be too slow to show its notification.
    let all = format!("{url},notifications");
    assert!(Cli::new(&all).expect(0, &gate).stdout.contains("[replication, acknowledged]"));
    Cli::new(&format!("{}?acknowledge=eviction", primary.url())).expect(1, &gate);

    let typo = format!("{}?acknowledge=replicaton", primary.url());
    assert!(Cli::new(&typo).expect(64, &run).stderr.contains("replication, "));
}

#[test]
fn a_job_warns_if_redis_cannot_be_checked() {
    let server = durable_redis();
    let url = add_redis_user(&server, "+@all -@dangerous");
    let cli = Cli::new(&url);
    assert_eq!(cli.expect(0, &["run", "key", "--", "true"]).stderr, "");
    let job = cli.expect(0, &["run", "--once-per", "1d", "key", "--", "true"]);
    assert_eq!(job.warnings_with("cannot check whether"), 1, "{job:?}");
}

#[test]
fn a_rotated_postgres_login_learns_the_owner_of_the_table() {
    let server = durable_postgres();
    let roles = "CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app; \
                 CREATE ROLE blue LOGIN IN ROLE app; CREATE ROLE green LOGIN IN ROLE app";
    server.sql(roles).unwrap();
    let run = |user: &str, code| {
        let url = format!("postgres://{user}@{}/postgres", server.address());
        Cli::new(&url).expect(code, &["run", "--once-per", "1ms", "key", "--", "true"]).stderr
    };
    run("blue", 0);
    assert!(run("green", 77).contains("owned by `blue`"));
    server.sql("REASSIGN OWNED BY blue TO app; ALTER ROLE green SET role app").unwrap();
    run("green", 0);
}

/// The arguments of a brief `compare`, with speed limits that no run exceeds.
fn compare_args<'a>(args: &[&'a str]) -> Vec<&'a str> {
    let flags =
        "compare --duration 100ms --tasks 2 --workload uncontended --max-regression 1000000%";
    flags.split(' ').chain(args.iter().copied()).collect()
}

#[track_caller]
fn compare(cli: &Cli, code: i32, args: &[&str]) -> Output {
    cli.expect(code, &compare_args(args))
}

#[test]
fn the_gate_catches_each_weaker_redis() {
    let server = durable_redis();
    let cli = Cli::new("");
    let url = format!("redis://{}", server.address());
    compare(&cli, 0, &["--json", "baseline", &url]);
    let output = compare(&cli, 1, &["--baseline", "baseline", &format!("{url}?fences=false")]);
    assert!(output.stderr.contains("fencing changed"), "{output:?}");
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    for (setting, safe, weaker) in [
        ("appendfsync", "always", "everysec"),
        ("appendfsync", "always", "no"),
        ("appendonly", "yes", "no"),
    ] {
        server.command(&["CONFIG", "SET", setting, weaker]).unwrap();
        let output = compare(&cli, 1, &["--baseline", "baseline", &url]);
        assert!(output.stderr.contains(&format!("`{setting} {weaker}`")), "{output:?}");
        server.command(&["CONFIG", "SET", setting, safe]).unwrap();
    }

    server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]).unwrap();
    compare(&cli, 0, &["--baseline", "baseline", &url]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).unwrap();
    let output = compare(&cli, 64, &["--baseline", "baseline", &url]);
    assert!(output.stderr.contains("no lock is granted"), "{output:?}");
}

#[test]
fn the_gate_catches_each_weaker_postgres() {
    let server = durable_postgres();
    let cli = Cli::new("");
    let url = format!("{}?op_timeout=5s", server.url());
    let first = compare(&cli, 0, &["--json", "baseline", &url]).stdout;
    assert!(first.starts_with("Verdict\n") && first.contains(" correctness "), "{first}");
    assert!(!first.contains("A failover can admit"), "{first}");
    let expect_worse = |parameters: &str, cause: &str| {
        let output = compare(&cli, 1, &["--baseline", "baseline", &format!("{url}{parameters}")]);
        for part in [cause, "the verdict changed from `correctness` to `efficiency only`"] {
            assert!(output.stderr.contains(part), "{part}: {output:?}");
        }
    };
    expect_worse("&durability=relaxed", "consistency changed");
    expect_worse("&strategy=advisory", "failover changed");
    server.sql("ALTER SEQUENCE lockkit_claims_fence CACHE 10").unwrap();
    // The exit code is 2 if the workload has seen such a token.
    let output = cli.start(&compare_args(&["--baseline", "baseline", &url])).wait();
    assert!(matches!(output.code, Some(1 | 2)), "{output:?}");
    assert!(output.stdout.contains("new `fencing` warning"), "{output:?}");
    server.sql("ALTER SEQUENCE lockkit_claims_fence CACHE 1").unwrap();
    let standby = server.standby().unwrap();
    server.wait_until_replicated(&standby).unwrap();
    expect_worse("", "asynchronous standby");
}

#[test]
fn the_gate_accepts_unchanged_deployments_and_states_its_scope() {
    let redis = durable_redis();
    let postgres = durable_postgres();
    let cli = Cli::new("");
    let urls = [format!("redis://{}", redis.address()), postgres.url()];
    compare(&cli, 0, &["--json", "baseline", &urls[0], &urls[1]]);
    for _ in 0..10 {
        compare(&cli, 0, &["--strict", "--baseline", "baseline", &urls[0], &urls[1]]);
    }
    let added = ["--baseline", "baseline", &urls[0], "sqlite:locks.db"];
    let report = compare(&cli, 0, &added).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    let scope = "Compared with the baseline: redis (capabilities, verdict, settings, speed). Not \
                 compared: redis (faults); sqlite, which is not in the baseline; postgres, which is \
                 only in the baseline.";
    assert!(report.contains(&format!("{scope} For the full report")), "{report}");
    compare(&cli, 1, &[&["--strict"], &added[..]].concat());
}

#[test]
fn a_command_uses_the_ttl_of_the_url_and_must_be_tested_with_strict() {
    let cli = Cli::new("");
    let faults = ["--fault", "idle=true", "--fault", "broken=false", "--json", "report"];
    let output = compare(&cli, 1, &[&faults[..], &["--strict", "sqlite:locks.db?ttl=4s"]].concat());
    assert!(output.stderr.contains("the fault `broken` was not tested"), "{output:?}");
    let report: Value = serde_json::from_str(&cli.sandbox.read("report")).unwrap();
    assert_eq!(report["services"][0]["injected_faults"][0]["ttl_ms"], 4000);
}
