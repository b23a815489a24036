//! Connections that no longer work, or are slow to open, while the servers are healthy.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Cluster, Nodes, Rule, Sentinels, Stale};
use lockkit_core::{Claim, Deadline, Key, Mode, Stage, Which};
use tokio::runtime::Builder;
use tokio::time::sleep;

use super::*;

const IDLE: Duration = Duration::from_millis(1_200);

/// How long a Redlock round waits for a slow minority.
const MINORITY_WAIT: Duration = Duration::from_millis(500);

/// A synchronous program runs its runtime only during calls, so it does not see the server close
/// the connection.
#[test]
fn try_acquire_succeeds_after_an_idle_timeout_on_a_runtime_that_was_not_running() {
    let proxied = Proxied::new(Redis::builder().set("timeout", "1").start().unwrap());
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let lock = proxied.client("");
    runtime.block_on(warm_up(&lock));
    let idle = || Ok(connections(&proxied.server, "normal") == 1);
    conformance_tests::servers::until("the idle timeout", TEST_TIMEOUT, idle).unwrap();
    runtime.block_on(async {
        must_try_acquire(&lock, long_lived("key"), "stale").await.release().await.unwrap();
    });
}

#[test]
fn try_acquire_succeeds_after_sentinel_and_cluster_connections_were_closed() {
    let group = Sentinels::start().unwrap();
    let cluster = Cluster::start().unwrap();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    for (url, servers) in [
        (format!("redis+sentinel://{}/{}", group.hosts(), group.name()), group.servers()),
        (format!("redis+cluster://{}", cluster.hosts()), cluster.nodes()),
    ] {
        let lock = client_at(&url);
        for _ in 0..2 {
            runtime.block_on(async {
                must_try_acquire(&lock, long_lived("key"), &url).await.release().await.unwrap();
            });
            for server in servers {
                run_command(server, &["CLIENT", "KILL", "TYPE", "normal"]);
            }
        }
    }
}

#[tokio::test]
async fn try_acquire_succeeds_after_a_switchover_behind_one_address() {
    for read_only in ["yes", "no"] {
        let old = Redis::builder().set("replica-read-only", read_only).start().unwrap();
        let new = Redis::start().unwrap();
        let endpoint = Proxy::start(old.address()).unwrap();
        let lock = client_via(&endpoint, "");
        warm_up(&lock).await;
        endpoint.set_server(new.address());
        run_command(&old, &["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
        // Longer than a client caches the role.
        sleep(ms(20)).await;
        let guard = must_try_acquire(&lock, long_lived("key"), "after the switchover").await;
        assert!(stores_claim(&new, &guard));
    }
}

#[tokio::test]
async fn releases_succeed_on_stale_connections() {
    let check = async |stale, min_hold| {
        let proxied = Proxied::start();
        let lock = proxied.client("op_timeout=4s");
        let admin = proxied.client("op_timeout=4s");
        admin.ping().await.unwrap();
        let guard = must_acquire(&lock, long_lived("key").min_hold(min_hold)).await;
        let _forced = must_acquire(&lock, long_lived("forced")).await;
        sleep(IDLE).await;
        proxied.proxy.forget(stale);
        guard.release().await.unwrap();
        assert_eq!(is_free(&proxied.server, "key"), min_hold.is_zero());
        assert!(admin.force_release(&Key::new("forced").unwrap(), Which::Whoever).await.unwrap());
    };
    tokio::join!(
        check(Stale::Reset, ms(0)),
        check(Stale::Reset, ms(50_000)),
        check(Stale::Discard, ms(0))
    );
}

#[tokio::test]
async fn a_slow_server_is_not_mistaken_for_a_stale_connection() {
    let proxied = Proxied::start();
    let lock = proxied.client("op_timeout=3s");
    warm_up(&lock).await;
    sleep(IDLE).await;
    proxied.proxy.delay(Toward::Client, ms(1_800));
    let attempts = proxied.proxy.rule(Rule::requests("NX"));
    let _guard = must_try_acquire(&lock, long_lived("key"), "slow").await;
    assert_eq!(attempts.count(), 1);
}

/// `FAILOVER` and `CLUSTER FAILOVER` pause writes, but the server still responds to `PING`.
#[tokio::test]
async fn paused_writes_are_not_mistaken_for_a_stale_connection() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let claim = Claim::new(Key::new("key").unwrap(), Mode::Exclusive, ms(60_000));
    let mut holder = lock.contend(claim);
    holder.attempt(Stage::Try, Deadline::after(TEST_TIMEOUT)).await.unwrap();
    holder.renew(Deadline::after(TEST_TIMEOUT)).await.unwrap();
    sleep(IDLE).await;
    run_command(&server, &["CLIENT", "PAUSE", "60000", "WRITE"]);
    let error = holder.renew(Deadline::after(ms(1_000))).await.unwrap_err();
    assert!(error.to_string().contains("timed out"), "{error}");
}

#[tokio::test]
async fn a_connection_that_opens_just_before_the_timeout_is_kept() {
    let proxied = Proxied::start();
    let lock = proxied.client("op_timeout=2s&connect_timeout=10s");
    proxied.proxy.delay_handshakes(ms(1_600));
    proxied.proxy.rule(Rule::requests("SCAN").act(Action::Delay(ms(600))));
    let refuse_others = async {
        eventually(TEST_TIMEOUT, "a connection", || proxied.proxy.total() > 0).await;
        proxied.proxy.refuse();
    };
    tokio::join!(lock.list("", None), refuse_others).0.unwrap();
    assert_eq!(proxied.proxy.total(), 1);
}

#[tokio::test]
async fn a_forced_release_keeps_an_idle_connection_that_works() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    lock.ping().await.unwrap();
    run_command(&proxied.server, &["SET", "lockkit:key", "other", "PX", "60000"]);
    sleep(IDLE).await;
    proxied.proxy.refuse();
    assert!(lock.force_release(&Key::new("key").unwrap(), Which::Whoever).await.unwrap());
}

#[tokio::test]
async fn a_redirect_to_a_standalone_client_is_retried_on_a_new_connection() {
    let cluster = Cluster::start().unwrap();
    let primary = Redis::start().unwrap();
    let proxy = Proxy::start(cluster.nodes()[0].address()).unwrap();
    let lock = client_at(&format!("redis://{}", proxy.address()));
    let mut moved = None;
    for key in (0..50).map(|n| format!("key{n}")) {
        if let Err(error) = lock.try_acquire(long_lived(&key)).await {
            assert!(error.to_string().contains("`redis+cluster:`"), "{error}");
            moved = Some(key);
            break;
        }
    }
    proxy.set_server(primary.address());
    let _guard =
        must_try_acquire(&lock, long_lived(&moved.unwrap()), "the address has moved").await;
}

#[tokio::test]
async fn every_redlock_instance_votes_despite_a_stale_connection() {
    assert_stale_instance_votes(async |_, _| {}).await;
}

#[tokio::test]
async fn a_redlock_try_waits_for_a_connection_that_another_call_is_replacing() {
    assert_stale_instance_votes(async |lock, proxy| {
        proxy.delay_handshakes(ms(100));
        let connections = proxy.total();
        let _other = must_acquire(lock, long_lived("other")).await;
        eventually(TEST_TIMEOUT, "a new connection", || proxy.total() > connections).await;
    })
    .await;
}

/// Tries a key that needs the vote of an instance whose connection is stale, after `first` has run.
async fn assert_stale_instance_votes(first: impl AsyncFn(&RedisLock, &Proxy)) {
    let nodes = Nodes::start(3).unwrap();
    let proxy = Proxy::start(nodes[0].address()).unwrap();
    let hosts = format!("{},{},{}", proxy.address(), nodes[1].address(), nodes[2].address());
    for key in ["a", "b", "c", "d", "e"] {
        let lock = client_at(&format!("redlock://{hosts}"));
        lock.ping().await.unwrap();
        run_command(&nodes[1], &["SET", &format!("lockkit:{key}"), "leftover", "PX", "60000"]);
        sleep(IDLE).await;
        proxy.forget(Stale::Reset);
        let started = Instant::now();
        first(&lock, &proxy).await;
        if let Some(guard) = lock.try_acquire(long_lived(key)).await.unwrap() {
            assert!(stores_claim(&nodes[0], &guard));
            return;
        }
        // On a busy machine, reconnecting can take so long that the instance counts as down.
        assert!(started.elapsed() >= MINORITY_WAIT, "the try did not wait for the vote");
    }
    panic!("the instance with the stale connection never voted");
}

#[tokio::test]
async fn closing_a_redlock_client_waits_for_a_slow_minority() {
    let nodes = Nodes::start(3).unwrap();
    let proxy = Proxy::start(nodes[0].address()).unwrap();
    let hosts = format!("{},{},{}", proxy.address(), nodes[1].address(), nodes[2].address());
    let lock = client_at(&format!("redlock://{hosts}"));
    warm_up(&lock).await;
    lock.ping().await.unwrap();
    proxy.rule(Rule::requests(digest("ACQUIRE")).act(Action::Delay(ms(100))));
    let releases = proxy.rule(Rule::requests(digest("RELEASE_PLAIN")));
    must_acquire(&lock, long_lived("key")).await.release().await.unwrap();
    assert!(lock.close(TEST_TIMEOUT).await);
    assert!(releases.count() == 1 && is_free(&nodes[0], "key"));
}

#[tokio::test]
async fn a_redlock_try_recovers_its_votes_after_lost_responses() {
    let nodes = Nodes::start(3).unwrap();
    let proxies: Vec<_> = nodes.iter().map(|node| Proxy::start(node.address()).unwrap()).collect();
    let hosts: Vec<_> = proxies.iter().map(|proxy| proxy.address().to_string()).collect();
    let lock = client_at(&format!("redlock://{}", hosts.join(",")));
    lock.ping().await.unwrap();
    for proxy in &proxies {
        let cut = Action::CutAtAnswer(conformance_tests::servers::Disconnect::Reset);
        proxy.rule(Rule::requests(digest("ACQUIRE")).act(cut).times(1));
    }
    let guard = must_try_acquire(&lock, long_lived("key"), "only its own votes exist").await;
    assert!(nodes.iter().filter(|node| stores_claim(node, &guard)).count() >= 2);
}

#[test]
fn a_runtime_without_io_or_timers_works_and_the_panic_hook_is_left_alone() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    static PANICS: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.lock().unwrap().push(panic.to_string());
        report(panic);
    }));
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let cycle = async || {
        must_try_acquire(&lock, long_lived("key"), "free").await.release().await.unwrap();
    };
    let reported = || PANICS.lock().unwrap().clone();
    Builder::new_current_thread().enable_all().build().unwrap().block_on(cycle());
    assert_eq!(reported(), Vec::<String>::new());
    for runtime in [
        Builder::new_current_thread().build(),
        Builder::new_current_thread().enable_io().build(),
        Builder::new_multi_thread().worker_threads(1).enable_time().build(),
    ] {
        let runtime = runtime.unwrap();
        runtime.block_on(cycle());
        runtime.block_on(cycle());
    }
    // The hook sees the one caught panic with which the client tests each runtime.
    assert_eq!(reported().len(), 3);
}
