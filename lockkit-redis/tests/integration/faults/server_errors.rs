//! Servers that are out of memory, loading, demoted, or that reject the credentials.

use conformance_tests::eventually;
use conformance_tests::servers::{Nodes, Proxy, Redis, Resp};
use lockkit_core::{LossReason, Which};

use super::*;

const KEY: &str = "order:lock:1001";

/// Returns the errors of `acquire` with a short timeout and of `try_acquire`.
async fn acquire_errors(lock: &RedisLock) -> [Error; 2] {
    // The error names the cause only if a response arrives before the timeout.
    let waited = timed(lock.acquire(long_lived(KEY).timeout(ms(700)))).await;
    assert!(is_on_time(waited.1, ms(700) + SLACK), "{waited:?}");
    // `try_acquire` does not overtake a queued waiter, so let the queue drain first.
    eventually(PROMPTLY, "no waiters", || lock.core().waiting() == 0).await;
    [waited.0.unwrap_err(), lock.try_acquire(long_lived(KEY)).await.unwrap_err()]
}

/// Asserts that `acquire` and `try_acquire` both report an unavailable server and mention all
/// `causes`.
async fn assert_unavailable(lock: &RedisLock, causes: &[&str]) {
    let [waited, tried] = acquire_errors(lock).await;
    assert!(is_unavailable(&tried), "{tried}");
    assert!(waited.is_retryable() && waited.reason() == "unavailable", "{waited}");
    let all = [waited.to_string(), tried.to_string()];
    for cause in causes {
        assert!(
            all.iter().all(|text| text.contains(cause)),
            "`{cause}` is missing from one of {all:?}"
        );
    }
}

fn has_warning(lock: &RedisLock, fragment: &str) -> bool {
    lock.core().warnings().iter().any(|warning| warning.contains(fragment))
}

/// GEN-10.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evicted_claim_is_reported_lost() {
    let server = Redis::builder().max_memory(3 << 20, "allkeys-random").start().unwrap();
    let warned = client(&server, "");
    warned.ping().await.unwrap();
    assert!(has_warning(&warned, "allkeys-random"), "{:?}", warned.core().warnings());
    let [lock, other] = [(); 2].map(|()| client(&server, "acknowledge=eviction"));
    let guard = must_acquire(&lock, long_lived(KEY).ttl(ms(3_000))).await;
    let mut connection = server.connect().unwrap();
    let start = Instant::now();
    let data = "x".repeat(10_000);
    for n in 0_u64.. {
        connection.call(&["SET", &format!("data{n}"), &data]).unwrap().checked().unwrap();
        if connection.call(&["EXISTS", &format!("lockkit:{KEY}")]).unwrap().number() == Some(0) {
            break;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "never evicted");
    }
    let lost = strictly_within(ms(1_800), "the next renewal reports the loss", guard.lost()).await;
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    wait_until_idle(&lock).await;
    assert!(is_free(&server, KEY), "the claim was recreated");
    let next = must_try_acquire(&other, long_lived(KEY), "evicted").await;
    assert!(next.fence() > guard.fence());
}

/// GEN-11.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn out_of_memory_blocks_acquire_but_not_renewal_or_release() {
    let server = Redis::start().unwrap();
    let kinds: [Case; 5] = [
        ("just-acquired", "", |request| request),
        ("exclusive", "", |request| request),
        ("shared", "", Request::shared),
        ("owned", "stored_reentrancy=true", |request| request.owner("me")),
        ("fair", "fair=true", |request| request),
    ];
    let mut held = Vec::new();
    for (kind, params, configure) in kinds.into_iter().rev() {
        let lock = client(&server, params);
        let events = lock.core().events();
        let guard = must_acquire(&lock, configure(long_lived(kind).ttl(ms(3_000)))).await;
        if kind == "exclusive" {
            eventually(PROMPTLY, "the fencing token is stored", || {
                stored_value(&server, kind).contains(":f:")
            })
            .await;
        }
        held.push((lock, events, guard));
    }
    run_command(&server, &["CONFIG", "SET", "maxmemory", "1"]);
    for (_, events, guard) in &mut held {
        drain_events(events, |_| true);
        for _ in 0..2 {
            let next =
                tokio::time::timeout(ms(3_000), wait_for_event(events, "renewed", renewed)).await;
            assert!(next.is_ok() && guard.is_held(), "{}: {:?}", guard.key(), guard.loss());
        }
    }
    let lock = client(&server, "");
    assert_unavailable(&lock, &["OOM", "out of memory"]).await;
    for (_, _, guard) in held {
        guard.release().await.unwrap_or_else(|e| panic!("{}: {e}", guard.key()));
        assert!(is_free(&server, guard.key().as_str()));
    }
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    run_command(&server, &["CONFIG", "SET", "maxmemory", "0"]);
    drop(within(PROMPTLY, "the waiter acquires once memory is available", waiting).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_connect_to_full_servers_and_free_their_locks() {
    let nodes = Nodes::start(3).unwrap();
    let requests = [long_lived("a"), long_lived("b").shared(), long_lived("c").owner("me")];
    let limit_memory = |bytes| {
        for node in nodes.iter() {
            run_command(node, &["CONFIG", "SET", "maxmemory", bytes]);
        }
    };
    let single = url(&nodes[0], "stored_reentrancy=true");
    for url in [single, format!("redlock://{}?prefix=redlock:", nodes.hosts())] {
        limit_memory("0");
        let lock = client_at(&url);
        let mut guards = Vec::new();
        for request in requests.clone() {
            guards.push(must_acquire(&lock, request).await);
        }
        limit_memory("1");
        let operator = client_at(&url);
        operator.ping().await.unwrap();
        assert!(has_warning(&operator, "out of memory"), "{:?}", operator.core().warnings());
        assert!(!operator.list("", None).await.unwrap().keys.is_empty());
        for guard in &guards {
            assert!(operator.inspect(guard.key()).await.unwrap().is_some());
            assert!(operator.force_release(guard.key(), Which::Whoever).await.unwrap());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_reported_as_unavailable() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let lock = client(&replica, "");
    let error = lock.ping().await.unwrap_err();
    assert!(is_unavailable(&error) && error.to_string().contains("is a replica"), "{error}");
    assert!(has_warning(&lock, "is a replica"), "{:?}", lock.core().warnings());
    let address = replica.address().to_string();
    assert_unavailable(&lock, &["is a replica and cannot grant locks", &address]).await;

    // Now test a writable replica that has lost its primary.
    run_command(&replica, &["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    run_command(&replica, &["CONFIG", "SET", "replica-read-only", "no"]);
    drop(primary);
    let lost = || replica.info("master_link_status").unwrap().as_deref() == Some("down");
    eventually(TEST_TIMEOUT, "the replication link goes down", lost).await;
    let lock = client(&replica, "acknowledge=replica");
    assert_unavailable(&lock, &["MasterDown", "has lost its primary"]).await;
}

/// These errors are permanent, so `acquire` does not retry them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authentication_and_permission_errors_are_reported_immediately() {
    let with_password = Redis::builder().password("right").start().unwrap();
    let with_acl = Redis::builder().user("app on >right ~other:* &* +@all").start().unwrap();
    let default_disabled = Redis::builder().user("default off").start().unwrap();
    for (server, user, hint) in [
        (&with_password, "", "requires a password"),
        (&with_password, ":wrong@", "rejected the username or password"),
        (&with_acl, "app:wrong@", "rejected the username or password"),
        (&with_acl, "nobody:right@", "rejected the username or password"),
        (&with_acl, "app:right@", "denied a permission that locks require"),
        (&default_disabled, "", "requires a password"),
    ] {
        let lock = client_at(&format!("redis://{user}{}/0", server.address()));
        let acquire = timed(lock.acquire(long_lived(KEY).timeout(Duration::from_secs(9)))).await;
        let attempts = [
            acquire,
            timed(lock.acquire(long_lived(KEY).wait_forever())).await,
            timed(lock.ping()).await.into_acquire_result(),
        ];
        for (result, took) in attempts {
            match result {
                Err(error @ Error::Permission(_)) => {
                    let text = format!("{error} {error:#?}");
                    assert!(text.contains(hint), "{user}: {text}");
                    assert!(!text.contains("wrong@"), "{text}");
                }
                other => panic!("{user}: expected a permission error: {other:?}"),
            }
            assert!(is_on_time(took, PROMPTLY), "{user}: failed after {took:?}");
        }
    }
}

trait IntoAcquireResult {
    fn into_acquire_result(self) -> (lockkit_core::Result<Guard>, Duration);
}

impl IntoAcquireResult for (lockkit_core::Result<()>, Duration) {
    /// Converts a failed ping to the result type of `acquire`.
    fn into_acquire_result(self) -> (lockkit_core::Result<Guard>, Duration) {
        (Err(self.0.expect_err("the ping should be rejected")), self.1)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_waits_for_a_loading_server() {
    let server = Redis::builder()
        .set("enable-debug-command", "yes")
        .set("loading-process-events-interval-bytes", "1024")
        .start()
        .unwrap();
    let lock = client(&server, "");
    warm_up(&lock).await;
    let fill = "for i = 1, 4000 do redis.call('SET', 'data' .. i, string.rep(i .. ',', 100)) end";
    run_command(&server, &["EVAL", fill, "0"]);
    run_command(&server, &["CONFIG", "SET", "key-load-delay", "1000"]);
    let mut loading = server.connect().unwrap();
    loading.send(&["DEBUG", "RELOAD"]).unwrap();
    let mut direct = Resp::tcp(server.address()).unwrap();
    eventually(TEST_TIMEOUT, "the server starts loading", || {
        direct.call(&["PING"]).unwrap().text().starts_with("LOADING")
    })
    .await;
    assert_unavailable(&lock, &["Loading", "is loading its data"]).await;
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    eventually(PROMPTLY, "the waiter is queued", || lock.core().waiting() == 1).await;
    assert!(
        direct.call(&["PING"]).unwrap().text().starts_with("LOADING"),
        "loading finished too early"
    );
    direct.call(&["CONFIG", "SET", "key-load-delay", "0"]).unwrap().checked().unwrap();
    loading.read().unwrap().checked().unwrap();
    drop(within(PROMPTLY + MAX_POLL, "the waiter acquires after loading", waiting).await.unwrap());
}

/// Simulates a managed service: after a failover, its endpoint points to the new primary while open
/// connections stay on the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_reconnects_to_its_endpoint_after_a_demotion() {
    let old = Redis::start().unwrap();
    let new = Redis::start().unwrap();
    let endpoint = Proxy::start(old.address()).unwrap();
    let lock = client_via(&endpoint, "");
    lock.acquire("a").await.unwrap().release().await.unwrap();
    endpoint.set_server(new.address());
    run_command(&old, &["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    let guard = lock.acquire("a").await.unwrap();
    assert_eq!(new.command(&["EXISTS", "lockkit:a"]).unwrap().text(), "1");
    guard.release().await.unwrap();
}
