//! A verdict covers every host of the URL.

use std::time::Duration;

use conformance_tests::servers::{
    Etcd, EtcdCluster, Framing, MariaDb, Postgres, PostgresBuilder, Proxy, Redis, Sentinels,
    Toward, Zookeeper, ZookeeperEnsemble,
};
use serde_json::Value;

use super::Cli;

/// Returns the findings with this `name` and `status`.
fn findings<'a>(report: &'a Value, name: &str, status: &str) -> Vec<&'a Value> {
    let all = report["findings"].as_array().unwrap().iter();
    all.filter(|finding| finding["name"] == name && finding["status"] == status).collect()
}

/// Asserts that the verdict has this `rating`, and mentions `cause`.
#[track_caller]
fn assert_verdict(url: &str, rating: &str, cause: &str) {
    let report = Cli::new(url).doctor();
    let verdict = &report["verdict"];
    assert!(verdict["rating"] == rating && verdict.to_string().contains(cause), "{report:#}");
}

/// A primary and its synchronous standby, and their URL.
fn postgres_pair(standby: &PostgresBuilder) -> (Postgres, Postgres, String) {
    let primary = Postgres::builder().set("fsync", "on").start().unwrap();
    primary.sql("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app").unwrap();
    let standby = standby.start_standby_of(&primary).unwrap();
    primary.make_synchronous(&standby).unwrap();
    let hosts = format!("{},{}", standby.address(), primary.address());
    (primary, standby, format!("postgres://app@{hosts}/postgres?op_timeout=5s"))
}

#[test]
fn a_postgres_standby_needs_the_clock_of_its_primary() {
    let (_primary, standby, url) =
        postgres_pair(&Postgres::builder().set("fsync", "on").own_clock());
    assert_verdict(&url, "correctness", "synchronous");

    standby.clock().unwrap().set(60).unwrap();
    assert_verdict(&url, "efficiency_only", &format!("the clock of {} is", standby.address()));
    let cli = Cli::new(&url);
    let job = cli
        .expect(0, &["run", "--require", "failover-safe", "--once-per", "1d", "job", "--", "true"]);
    assert_eq!(job.stderr, "");
    let flags = "compare --duration 100ms --tasks 2 --workload uncontended --json report";
    cli.expect(0, &flags.split(' ').chain([&*url]).collect::<Vec<_>>());
    let report: Value = serde_json::from_str(&cli.sandbox.read("report")).unwrap();
    let verdict = &report["services"][0]["verdict"];
    let is_redacted = verdict["reason"].as_str().unwrap().contains("the clock of server 1 is");
    assert!(verdict["rating"] == "efficiency_only" && is_redacted, "{verdict}");
}

#[test]
fn a_postgres_standby_is_checked_like_its_primary() {
    let (_primary, _standby, url) = postgres_pair(&Postgres::builder().set("fsync", "off"));
    assert_verdict(&url, "efficiency_only", "`fsync` is off");
}

#[test]
fn a_postgres_host_that_is_unresponsive_or_no_replica_makes_the_verdict_unknown() {
    let builder = Postgres::builder().set("fsync", "on");
    let primary = builder.start().unwrap();
    let url = |other: &Postgres| {
        format!(
            "postgres://postgres@{},{}/postgres?op_timeout=5s",
            primary.address(),
            other.address()
        )
    };
    let standby = builder.start_standby_of(&primary).unwrap();
    primary.make_synchronous(&standby).unwrap();
    let cascaded = builder.start_standby_of(&standby).unwrap();
    let both = url(&standby).replace("/postgres?", &format!(",{}/postgres?", cascaded.address()));
    assert_verdict(&both, "unknown", "does not replicate");

    let other = builder.set("default_transaction_read_only", "on").start_unrelated().unwrap();
    assert_verdict(&url(&other), "unknown", "does not replicate");
    other.process().stop().unwrap();
    assert_verdict(&url(&other), "unknown", &format!("{} could not be checked", other.address()));
}

#[test]
fn a_mariadb_replica_is_checked_like_its_primary() {
    let primary = MariaDb::builder().binary_log().start().unwrap();
    let replica = primary.replica().unwrap();
    primary.make_semi_synchronous(&replica).unwrap();
    let durable = "SET GLOBAL innodb_flush_log_at_trx_commit = 1, sync_binlog = 1";
    primary.sql(durable).unwrap();
    replica.sql(durable).unwrap();
    let url =
        format!("mysql://root@{},{}/test?op_timeout=5s", primary.address(), replica.address());
    assert_verdict(&url, "correctness", "semi-synchronous");
    replica.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2").unwrap();
    assert_verdict(&url, "efficiency_only", "innodb_flush_log_at_trx_commit");
}

#[test]
fn a_paused_zookeeper_member_makes_the_verdict_unknown() {
    let member = Zookeeper::builder().set("forceSync", "yes");
    let ensemble = ZookeeperEnsemble::builder().member(member).start().unwrap();
    let leader = ensemble.leader().unwrap();
    let url = format!("zk://{}?ttl=4s&op_timeout=2s", ensemble.hosts());
    assert_verdict(&url, "correctness", "");
    let follower = &ensemble.members()[(leader + 1) % 3];
    follower.process().stop().unwrap();
    let report = Cli::new(&url).doctor();
    let unknown = findings(&report, "separate-stores", "not_checked");
    // A connection to the paused member can also fail the first check.
    let is_named =
        unknown.iter().any(|each| each.to_string().contains(&follower.address().to_string()));
    let has_failed = report["severity"] == "error";
    assert!(report["verdict"]["rating"] == "unknown" && (is_named || has_failed), "{report:#}");
}

#[test]
fn a_paused_etcd_member_is_not_checked() {
    let cluster = EtcdCluster::start().unwrap();
    let url = format!("etcd://{}?op_timeout=4s", cluster.hosts());
    let report = Cli::new(&url).doctor();
    assert!(findings(&report, "settings", "not_checked").is_empty(), "{report:#}");
    assert!(findings(&report, "no-fsync", "failed").is_empty(), "{report:#}");
    let follower = &cluster.members()[(cluster.leader().unwrap() + 1) % 3];
    follower.process().stop().unwrap();
    let report = Cli::new(&url).doctor();
    // The installed version may be one that revokes live leases, which decides the rating.
    let cause = format!("{} could not be checked", follower.address());
    let verdict = &report["verdict"];
    assert!(
        verdict["rating"] != "correctness" && verdict.to_string().contains(&cause),
        "{report:#}"
    );
}

#[test]
fn a_redlock_instance_that_is_down_is_not_checked() {
    let servers = [(); 3].map(|()| Redis::start().unwrap());
    let hosts = servers.each_ref().map(|server| server.address().to_string());
    let url = format!("redlock://{}", hosts.join(","));
    assert!(findings(&Cli::new(&url).doctor(), "settings", "not_checked").is_empty());
    servers[1].process().kill().unwrap();
    assert_verdict(&url, "efficiency_only", &format!("{} could not be checked", hosts[1]));
}

#[test]
fn the_clocks_of_redis_replicas_are_compared() {
    let group = Sentinels::builder().start().unwrap();
    let report = Cli::new(&format!("redis+sentinel://{}/{}", group.hosts(), group.name())).doctor();
    assert_eq!(findings(&report, "clock-skew", "passed").len(), 1, "{report:#}");
}

/// One host of each URL is distant, and no user is an administrator.
#[test]
fn latency_leaves_no_host_unchecked() {
    let (primary, standby, _) = postgres_pair(&Postgres::builder().set("fsync", "on"));
    let zookeeper = Zookeeper::builder().set("forceSync", "yes").start().unwrap();
    let etcd = Etcd::builder().user("app", "pw", "lockkit:").start().unwrap();
    let [slow_standby, slow_zookeeper, slow_etcd] =
        [standby.address(), zookeeper.address(), etcd.address()].map(|address| {
            let proxy = Proxy::start_framed(address, Framing::Raw).unwrap();
            proxy.delay(Toward::Both, Duration::from_millis(50));
            proxy
        });
    let hosts = format!("{},{}", primary.address(), slow_standby.address());
    assert_verdict(&format!("postgres://app@{hosts}/postgres?op_timeout=5s"), "correctness", "");
    let hosts = format!("{},{}", zookeeper.address(), slow_zookeeper.address());
    assert_verdict(&format!("zk://{hosts}?ttl=5s&op_timeout=3s"), "correctness", "");
    let report = Cli::new(&format!("etcd://app:pw@{}?op_timeout=5s", slow_etcd.address())).doctor();
    assert_eq!(findings(&report, "no-fsync", "passed").len(), 1, "{report:#}");
}

#[test]
fn a_log_that_is_never_synced_admits_two_holders() {
    for (is_synced, status) in [(true, "passed"), (false, "failed")] {
        let force_sync = if is_synced { "yes" } else { "no" };
        let zookeeper = Zookeeper::builder().set("forceSync", force_sync).start().unwrap();
        let etcd =
            Etcd::builder().arg(format!("--unsafe-no-fsync={}", !is_synced)).start().unwrap();
        for url in [
            format!("zk://{}?ttl=5s&op_timeout=5s", zookeeper.address()),
            format!("etcd://{}?op_timeout=5s", etcd.address()),
        ] {
            let report = Cli::new(&url).doctor();
            assert_eq!(findings(&report, "no-fsync", status).len(), 1, "{report:#}");
            assert!(is_synced || report["verdict"]["rating"] == "efficiency_only", "{report:#}");
        }
    }

    let cluster = EtcdCluster::builder().member_arg(0, "--unsafe-no-fsync").start().unwrap();
    // The check of a follower is inconclusive if that member lags.
    cluster.move_leader(0).unwrap();
    let mut hosts: Vec<_> = cluster.members().iter().map(|m| m.address().to_string()).collect();
    for position in 0..hosts.len() {
        let report = Cli::new(&format!("etcd://{}?op_timeout=5s", hosts.join(","))).doctor();
        let failed = findings(&report, "no-fsync", "failed");
        assert_eq!(failed.len(), 1, "the unsafe member is host {position}: {report:#}");
        assert_eq!(report["verdict"]["rating"], "efficiency_only", "{report:#}");
        hosts.rotate_right(1);
    }
}
