//! Commands that the server lacks or denies. The errors must name them, and must not be retryable.

use conformance_tests::eventually;
use conformance_tests::servers::{Cluster, Nodes, RedisBuilder, Sentinels};
use lockkit_core::{Key, Which};

use super::*;

fn builder() -> RedisBuilder {
    Redis::builder().user("app on >pw ~* &* +@all")
}

fn app(server: &Redis, params: &str) -> RedisLock {
    client_at(&format!("redis://app:pw@{}/0?{params}", server.address()))
}

fn restrict(server: &Redis, rules: &str) {
    let command = ["ACL", "SETUSER", "app", "~*", "allchannels", "+@all"];
    let command: Vec<_> = command.into_iter().chain(rules.split(' ')).collect();
    run_command(server, &["ACL", "SETUSER", "app", "resetkeys", "resetchannels"]);
    run_command(server, &command);
}

#[track_caller]
fn assert_names(error: &Error, reason: &str, cause: &str) {
    assert!(error.reason() == reason && error.to_string().contains(cause), "{cause}: {error}");
}

pub(crate) async fn check_missing_commands() {
    for command in ["EVALSHA", "EVAL", "TIME", "ZADD", "PEXPIREAT", "PUBLISH"] {
        let server = Redis::builder().set("rename-command", format!(r#"{command} """#));
        let server = server.start().unwrap();
        let error = client(&server, "").ping().await.unwrap_err();
        assert_names(&error, "configuration", &format!("`{command}`"));
        if command != "PUBLISH" {
            let error = client(&server, "").acquire(long_lived("key").shared()).await.unwrap_err();
            assert_names(&error, "configuration", &format!("`{command}`"));
        }
    }
}

pub(crate) async fn check_missing_permissions() {
    let server = builder().start().unwrap();
    for (rules, cause) in [
        ("-set", "`SET`"),
        ("-zadd", "`ZADD`"),
        ("-hincrby", "`HINCRBY`"),
        ("-publish", "`PUBLISH`"),
        ("resetkeys ~other", "keys under the prefix"),
        ("resetchannels", "channels"),
    ] {
        restrict(&server, rules);
        assert_names(&app(&server, "").ping().await.unwrap_err(), "permission", cause);
    }
    restrict(&server, "-wait");
    let error = app(&server, "wait_replicas=1").try_acquire(long_lived("key")).await.unwrap_err();
    assert_names(&error, "permission", "`WAIT`");
}

pub(crate) async fn check_failed_notifications() {
    let denied = builder().start().unwrap();
    restrict(&denied, "resetchannels");
    let renamed = builder().set("rename-command", r#"PUBLISH """#).start().unwrap();
    for (server, cause) in [(&denied, "channels"), (&renamed, "`PUBLISH`")] {
        let kinds: [Case; 4] = [
            ("exclusive", "", |request| request),
            ("shared", "", Request::shared),
            ("hash", "layout=hash", |request| request),
            ("fair", "fair=true", |request| request),
        ];
        for (kind, params, configure) in kinds {
            let lock = app(server, params);
            let other = app(server, params);
            let guard = must_acquire(&lock, configure(long_lived(kind))).await;
            // This waits until the value has changed, which makes the release publish.
            lock.inspect(guard.key()).await.unwrap();
            guard.release().await.unwrap_or_else(|e| panic!("{kind}: {e}"));
            let guard = must_try_acquire(&lock, configure(long_lived(kind)), kind).await;
            assert!(other.force_release(guard.key(), Which::Whoever).await.unwrap());
            let warnings = other.core().warnings();
            assert!(warnings.iter().any(|text| text.contains(cause)), "{kind}: {warnings:?}");
        }
        // The grant to the first queued reader notifies the second.
        let fair = || app(server, "fair=true");
        let lock = fair();
        let readers = [fair(), fair()];
        let writer = must_acquire(&lock, long_lived("queue")).await;
        let readers = readers.each_ref().map(|r| spawn_waiter(r, long_lived("queue").shared()));
        wait_for_waiters(&lock, "queue", 2).await;
        writer.release().await.unwrap();
        for reader in readers {
            reader.await.unwrap().release().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_sentinel_in_place_of_a_server_is_named() {
    let group = Sentinels::start().unwrap();
    let error = client(&group.sentinels()[0], "").ping().await.unwrap_err();
    assert_names(&error, "configuration", "is a sentinel and cannot store locks");
}

#[tokio::test]
async fn a_missing_command_is_named() {
    check_missing_commands().await;
}

#[tokio::test]
async fn a_waiter_warns_if_subscribe_is_missing() {
    let server = Redis::builder().set("rename-command", r#"SUBSCRIBE """#).start().unwrap();
    let holder = client(&server, "");
    let lock = client(&server, "");
    let guard = must_acquire(&holder, long_lived("key")).await;
    let waiting = spawn_waiter(&lock, long_lived("key"));
    let warned = || lock.core().warnings().iter().any(|warning| warning.contains("`SUBSCRIBE`"));
    eventually(TEST_TIMEOUT, "a warning", warned).await;
    guard.release().await.unwrap();
    drop(waiting.await.unwrap());
}

#[tokio::test]
async fn a_missing_permission_is_named() {
    check_missing_permissions().await;
}

#[tokio::test]
async fn a_failed_notification_causes_only_a_warning() {
    check_failed_notifications().await;
}

#[tokio::test]
async fn a_cluster_node_in_a_standalone_url_is_a_configuration_error() {
    let cluster = Cluster::start().unwrap();
    let hosts = cluster.hosts();
    let lock = client_at(&format!("redis://{}", hosts.split(',').next().unwrap()));
    for n in 0..100 {
        if let Err(error) = lock.try_acquire(long_lived(&n.to_string())).await {
            return assert_names(&error, "configuration", "`redis+cluster:`");
        }
    }
    panic!("one node served every key");
}

#[tokio::test]
async fn redlock_operations_name_the_cause_of_a_refusal() {
    for one_is_down in [false, true] {
        let nodes = Nodes::start_as(3, &builder()).unwrap();
        let lock = client_at(&format!("redlock://app:pw@{}", nodes.hosts()));
        let plain = must_acquire(&lock, long_lived("plain")).await;
        let lingering = must_acquire(&lock, long_lived("lingering").min_hold(ms(50_000))).await;
        nodes.iter().for_each(|node| restrict(node, "-evalsha -evalsha_ro -scan"));
        if one_is_down {
            nodes[0].process().kill().unwrap();
        }
        let key = Key::new("plain").unwrap();
        for error in [
            plain.release().await.unwrap_err(),
            lingering.release().await.unwrap_err(),
            lock.try_acquire(long_lived("other")).await.unwrap_err(),
            lock.inspect(&key).await.unwrap_err(),
            lock.force_release(&key, Which::Whoever).await.unwrap_err(),
        ] {
            assert_names(&error, "permission", "`EVALSHA`");
        }
        assert_names(&lock.list("", None).await.unwrap_err(), "permission", "`SCAN`");
    }
}

#[tokio::test]
async fn a_redlock_release_names_a_temporary_refusal() {
    let nodes = Nodes::start(3).unwrap();
    let lock = client_at(&format!("redlock://{}?op_timeout=3s", nodes.hosts()));
    let guard = must_acquire(&lock, long_lived("key")).await;
    for node in nodes.iter() {
        eventually(TEST_TIMEOUT, "every vote", || stores_claim(node, &guard)).await;
        run_command(node, &["CONFIG", "SET", "min-replicas-to-write", "1"]);
    }
    assert_names(&guard.release().await.unwrap_err(), "unavailable", "too few replicas");
}

#[tokio::test]
async fn a_redlock_release_succeeds_without_channel_permission() {
    let nodes = Nodes::start_as(3, &builder()).unwrap();
    nodes.iter().for_each(|node| restrict(node, "resetchannels"));
    let lock = client_at(&format!("redlock://app:pw@{}", nodes.hosts()));
    must_acquire(&lock, long_lived("key")).await.release().await.unwrap();
    assert!(lock.core().warnings().iter().any(|warning| warning.contains("channels")));
}
