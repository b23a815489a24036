//! The findings of `lockkit doctor`.

use std::time::Duration;

use conformance_tests::servers::{
    Cluster, Etcd, EtcdCluster, MariaDb, PgBouncer, Postgres, Proxy, Redis, Sentinels, Toward,
    Zookeeper, ZookeeperEnsemble,
};

use super::Cli;

/// The lines of the first paragraph. The verdict at the end repeats one of them.
fn findings(report: &str) -> impl Iterator<Item = &str> {
    report.lines().take_while(|line| !line.is_empty())
}

/// Asserts that `down` is reported as unreachable and `others` as reachable. `url` contains only
/// one running member.
#[track_caller]
fn assert_reachability(url: &str, down: &str, others: &[String]) {
    let output = Cli::new(url).start(&["doctor"]).wait();
    assert_ne!(output.code, Some(0), "{}", output.stdout);
    let line = |address: &str| {
        let mut lines = output.stdout.lines().filter(|line| line.contains(&format!("{address} (")));
        let line = lines.next();
        assert!(line.is_some() && lines.next().is_none(), "{address}: {}", output.stdout);
        line.unwrap_or_default().to_owned()
    };
    let finding = line(down);
    assert!(
        finding.starts_with("WARNING  server") && finding.contains("is unreachable"),
        "{finding}"
    );
    assert!(finding.contains("it is not in the URL"), "{finding}");
    for other in others {
        let finding = line(other);
        assert!(finding.starts_with("ok       server"), "{finding}");
        assert_eq!(url.contains(&**other), !finding.contains("it is not in the URL"), "{finding}");
    }
}

/// Returns the indices of the leader and its two followers. Killing a follower avoids an election.
fn roles(leader: usize) -> [usize; 3] {
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

#[test]
fn probes_all_etcd_members() {
    let cluster = EtcdCluster::start().unwrap();
    let members = roles(cluster.leader().unwrap()).map(|member| &cluster.members()[member]);
    let [leader, follower, down] = members.map(|member| member.address().to_string());
    members[2].process().kill().unwrap();
    assert_reachability(&format!("etcd://{leader}"), &down, &[leader.clone(), follower]);
}

#[test]
fn reports_separate_etcd_clusters() {
    let servers = [Etcd::start().unwrap(), Etcd::start().unwrap()];
    let url = format!("etcd://{},{}", servers[0].address(), servers[1].address());
    let output = Cli::new(&url).expect(64, &["doctor"]);
    let is_reported = |line: &str| line.starts_with("ERROR") && line.contains("separate etcd");
    assert!(output.stdout.lines().any(is_reported), "{}", output.stdout);
}

/// Whether there is a warning depends on the installed version.
#[test]
fn reports_the_etcd_version_once() {
    let server = Etcd::start().unwrap();
    let output = Cli::new(&format!("etcd://{}", server.address())).start(&["doctor"]).wait();
    let is_about_version = |line: &&str| line.contains(" version ") || line.contains("upgrade");
    let lines: Vec<_> = findings(&output.stdout).filter(is_about_version).collect();
    let [line] = lines[..] else { panic!("{}", output.stdout) };
    assert_eq!(line.starts_with("WARNING  version"), line.contains("revoke live leases"), "{line}");
}

#[test]
fn probes_all_zookeeper_members() {
    let ensemble = ZookeeperEnsemble::start().unwrap();
    let members = roles(ensemble.leader().unwrap()).map(|member| &ensemble.members()[member]);
    let [leader, follower, down] = members.map(|member| member.address().to_string());
    members[2].process().kill().unwrap();
    assert_reachability(&format!("zk://{leader}"), &down, &[leader.clone(), follower]);
}

#[test]
fn probes_all_redis_cluster_nodes() {
    let cluster = Cluster::builder().replicas().start().unwrap();
    let mut hosts: Vec<_> = cluster.nodes().iter().map(|n| n.address().to_string()).collect();
    let down = hosts.pop().unwrap();
    cluster.nodes()[hosts.len()].process().kill().unwrap();
    assert_reachability(&format!("redis+cluster://{}", hosts[0]), &down, &hosts);
}

#[test]
fn probes_all_sentinels_and_replicas() {
    let group = Sentinels::builder().down_after(Duration::from_secs(30)).start().unwrap();
    let primary = group.primary().unwrap().port();
    let replica = group.servers().iter().find(|server| server.port() != primary).unwrap();
    replica.process().kill().unwrap();
    let all = group.sentinels().iter().chain(group.servers());
    let up = all.filter(|server| server.port() != replica.port());
    let up: Vec<_> = up.map(|server| server.address().to_string()).collect();
    // The sentinel in the URL does not include itself in the member list.
    let url = format!("redis+sentinel://{}/{}", up[0], group.name());
    assert_reachability(&url, &replica.address().to_string(), &up[1..]);
}

#[test]
fn reports_eviction_and_outages() {
    let server = Redis::builder().max_memory(100_000_000, "allkeys-lru").start().unwrap();
    let url = format!("redis://{}", server.address());
    let cli = Cli::new("nosuch:");
    let output = cli.expect(64, &["doctor", &url]);
    assert!(output.stdout.contains("WARNING  backend") && output.stdout.contains("allkeys-lru"));
    assert!(output.stdout.contains("no lock is granted"), "{}", output.stdout);
    assert_eq!(output.stdout.matches("`noeviction`").count(), 1, "{}", output.stdout);
    let output = cli.expect(1, &["doctor", &format!("{url}?acknowledge=eviction")]);
    assert!(output.stdout.contains("allkeys-lru") && output.stdout.contains("ok       lock"));
    server.process().kill().unwrap();
    let output = cli.expect(69, &["doctor", &url]);
    assert!(output.stdout.contains("ERROR    answer"), "{}", output.stdout);
    cli.expect(64, &["doctor"]);
}

#[test]
fn reports_versions_clocks_and_settings() {
    let redis = Redis::builder().append_only().start().unwrap();
    let postgres = Postgres::builder().set("fsync", "on").start().unwrap();
    let cli = Cli::new("");
    let output = cli.expect(0, &["doctor", &format!("redis://{}", redis.address())]);
    for part in
        ["the minimum supported version is 5.0", "matches the local clock", "appendonly yes"]
    {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }
    let output = cli.expect(0, &["doctor", &postgres.url()]);
    for part in ["the minimum supported version is 10", "matches the local clock", "byte by byte"] {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }
}

/// A crash or restart of these servers would lose held locks.
#[test]
fn warns_about_non_durable_servers() {
    let redis = Redis::start().unwrap();
    let postgres = Postgres::start().unwrap();
    let cli = Cli::new("");
    let urls = [format!("redis://{}", redis.address()), postgres.url()];
    for (url, cause) in urls.iter().zip(["`appendonly no`", "`fsync` is off"]) {
        let output = cli.expect(1, &["doctor", url]);
        let finding = output.stdout.lines().find(|line| line.contains(cause));
        assert!(finding.is_some_and(|t| t.starts_with("WARNING  disk")), "{}", output.stdout);
    }
}

#[test]
fn detects_a_replica() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, Duration::from_secs(20)).unwrap();
    let cli = Cli::new("");
    let output = cli.start(&["doctor", &format!("redis://{}", replica.address())]).wait();
    assert_ne!(output.code, Some(0));
    assert!(
        output.stdout.contains("WARNING") && output.stdout.contains("is a replica"),
        "{output:?}"
    );
}

#[test]
fn detects_a_pooler() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let cli = Cli::new("");
    let output = cli.start(&["doctor", &pooler.url()]).wait();
    assert!(output.stdout.contains("pooler"), "{output:?}");
    assert!(output.stdout.contains("a primary without standbys"), "{output:?}");
}

/// The user can connect, but cannot create or write the table.
#[test]
fn reports_missing_permissions() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER guest").unwrap();
    server.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC").unwrap();
    let url = format!("postgres://guest@{}/postgres", server.address());
    let cli = Cli::new("");
    let output = cli.expect(77, &["doctor", &url]);
    assert!(output.stdout.contains("ERROR") && output.stdout.contains("permission"), "{output:?}");
}

/// In this manually created table, `a` and `A` are the same key.
#[test]
fn warns_about_a_case_insensitive_collation() {
    let server = MariaDb::start().unwrap();
    let cli = Cli::new("");
    let schema = cli.expect(0, &["schema", "mysql"]).stdout;
    let schema = schema.replace("name VARBINARY(512)", "name VARCHAR(512)");
    server.sql(&format!("USE test; {schema}")).unwrap();
    let output = cli.expect(1, &["doctor", &server.url()]);
    assert!(output.stdout.contains("WARNING  collation"), "{}", output.stdout);
}

/// The server forces every session timeout to 4 s, which shortens one TTL and extends the other.
#[test]
fn reports_session_timeout_limits() {
    let server = Zookeeper::builder()
        .set("minSessionTimeout", 4000)
        .set("maxSessionTimeout", 4000)
        .start()
        .unwrap();
    for (ttl, cause) in [("30s", "its maximum"), ("1s", "its minimum")] {
        let url = format!("zk://{}?ttl={ttl}&op_timeout=2s", server.address());
        let output = Cli::new(&url).expect(1, &["doctor"]);
        let finding = output.stdout.lines().find(|line| line.contains("the server grants"));
        assert!(finding.is_some_and(|finding| finding.contains(cause)), "{ttl}: {}", output.stdout);
    }
}

#[test]
fn reports_each_sql_warning_once() {
    let primary = Postgres::start().unwrap();
    let standby = primary.standby().unwrap();
    primary.make_synchronous(&standby).unwrap();
    primary.reconfigure("synchronous_commit", "local").unwrap();
    primary.sql("CREATE SCHEMA other; CREATE TABLE other.lockkit_claims ()").unwrap();
    let output = Cli::new(&primary.url()).expect(1, &["doctor"]);
    for cause in ["`synchronous_commit`", "`fsync`", "also exists"] {
        let lines: Vec<_> = findings(&output.stdout).filter(|line| line.contains(cause)).collect();
        assert!(matches!(lines[..], [line] if line.starts_with("WARNING")), "{cause}: {output:?}");
    }
}

#[test]
fn a_slow_network_is_not_reported_as_blocked_notifications() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    proxy.delay(Toward::Both, Duration::from_millis(50));
    let output = Cli::new(&format!("redis://{}", proxy.address())).start(&["doctor"]).wait();
    assert!(output.stdout.contains("NOTE     wake-up   not tested"), "{output:?}");
}

#[test]
fn the_verdict_is_unknown_without_a_connection_or_login() {
    let assert_unknown = |url: &str, code, cause: &str| {
        let cli = Cli::new(url);
        let text = cli.expect(code, &["doctor", "--allow-acknowledged"]).stdout;
        let last = text.lines().last().unwrap();
        assert!(last.starts_with("Verdict: unknown: the store cannot be used"), "{text}");
        assert!(
            text.lines().any(|line| line.starts_with("ERROR") && line.contains(cause)),
            "{text}"
        );

        let verdict = &cli.doctor()["verdict"];
        assert!(verdict["rating"] == "unknown" && verdict["remedy"].is_null(), "{verdict}");
        assert!(verdict["reason"].as_str().unwrap().contains(cause), "{verdict}");
    };

    let server = Redis::builder().password("right").start().unwrap();
    let address = server.address().to_string();
    assert_unknown(&format!("redis://:wrong@{address}?acknowledge=health"), 77, "permission");
    assert_unknown("sqlite:nosuch/locks.db", 64, "does not exist");

    server.process().kill().unwrap();
    assert_unknown(&format!("redis://{address}"), 69, &address);
    assert_unknown(&format!("etcd://{address}"), 69, "Connection refused (os error");
    let advisory = format!("postgres://{address}/db?strategy=advisory&names=raw");
    assert_unknown(&advisory, 69, &address);
    assert_eq!(Cli::new(&advisory).doctor()["store"], advisory);
}
