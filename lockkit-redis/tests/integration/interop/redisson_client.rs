//! Interoperability with the real Redisson, fetched from Maven Central.

use std::path::Path;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Cluster, Redis};
use lockkit_core::{DistributedLock, Key, LockExt, Request, Which};
use lockkit_redis::RedisLock;
use tokio::process::Command;
use tokio::sync::OnceCell;

use super::peer::{Peer, run};
use crate::helpers::multi_server::SLOW_POLLS;
use crate::helpers::single_server::*;

/// Far shorter than the TTLs and the poll interval, so only a notification can meet it.
const WOKEN: Duration = Duration::from_secs(2);

/// Redisson and lockkit on the same servers.
struct Fixture {
    peer: Peer,
    lock: RedisLock,
    url: String,
    server: Option<Redis>,
    cluster: Option<Cluster>,
}

impl Fixture {
    async fn single() -> Self {
        let server = Redis::start().unwrap();
        let connected = Self::connect("single", "redis", &server).await;
        Self { server: Some(server), ..connected }
    }

    async fn cluster() -> Self {
        let cluster = Cluster::start().unwrap();
        let connected = Self::connect("cluster", "redis+cluster", &cluster.nodes()[0]).await;
        Self { cluster: Some(cluster), ..connected }
    }

    async fn connect(topology: &str, scheme: &str, server: &Redis) -> Self {
        static BUILT: OnceCell<()> = OnceCell::const_new();
        let source =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/interop/redisson_peer");
        let output = Path::new(env!("CARGO_TARGET_TMPDIR")).join("redisson-peer");
        let classpath = format!("{0}:{0}/*", output.display());
        let build = async {
            // Remove the libraries of other versions.
            let _ = std::fs::remove_dir_all(&output);
            let mut fetch = Command::new("mvn");
            fetch.args(["-q", "-B", "dependency:copy-dependencies"]).current_dir(source);
            run(fetch.arg(format!("-DoutputDirectory={}", output.display()))).await;
            let mut compile = Command::new("javac");
            compile.args(["--release", "25", "-cp", &classpath, "Peer.java", "-d"]).arg(&output);
            run(compile.current_dir(source)).await;
        };
        BUILT.get_or_init(|| build).await;
        let address = server.address().to_string();
        let args = ["-XX:TieredStopAtLevel=1", "-cp", &classpath, "Peer", topology, &address];
        let peer = Peer::start(Command::new("java").args(args)).await;
        let url = format!(
            "{scheme}://{address}?prefix=&names=raw&layout=hash&stored_reentrancy=true&{SLOW_POLLS}"
        );
        Self { peer, lock: client_at(&url), url, server: None, cluster: None }
    }

    /// Runs an operation that does not wait.
    async fn call(&mut self, operation: &str, kind: &str, name: &str) -> String {
        self.peer.call(&format!("0\t{operation}\t{kind}\t{name}\t0")).await
    }

    /// Starts a Redisson waiter on `thread`, and checks that it is not granted the lock.
    async fn start_waiter(&mut self, thread: usize, kind: &str, name: &str) {
        self.peer.send(&format!("{thread}\tacquire\t{kind}\t{name}\t50000")).await;
        self.wait_for_subscriber(name).await;
        // Redisson attempts once more after it has subscribed, and then sleeps.
        let early = self.peer.try_read_line(Duration::from_millis(100)).await;
        assert_eq!(early, None, "{kind}: {name}");
    }

    async fn expect_woken(&mut self, context: &str) {
        let line = within(WOKEN, context, self.peer.read_line(TEST_TIMEOUT)).await;
        assert_eq!(line, "granted", "{context}");
    }

    /// Waits until a client of either library listens on a Redisson channel of `name`.
    async fn wait_for_subscriber(&self, name: &str) {
        let list = if self.cluster.is_some() { "SHARDCHANNELS" } else { "CHANNELS" };
        let listens = |server: &Redis| {
            let channels = |list| server.command(&["PUBSUB", list, "redisson_*"]);
            // Before Redis 7 there are no sharded channels.
            let channels = channels(list).or_else(|_| channels("CHANNELS")).unwrap().texts();
            channels.iter().any(|channel| channel.contains(name))
        };
        let servers = || self.server.iter().chain(self.cluster.iter().flat_map(Cluster::nodes));
        eventually(TEST_TIMEOUT, name, || servers().any(listens)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn redisson_and_lockkit_exclude_each_other() {
    for mut fixture in [Fixture::single().await, Fixture::cluster().await] {
        let lock = fixture.lock.clone();
        for kind in ["lock", "fair", "read", "write", "spin", "fenced"] {
            for name in ["plain", "/locks/orders/42", "order:{42}", "订单 1"] {
                let context = format!("{kind}: {name}");
                for request in [long_lived(name), long_lived(name).owner("job")] {
                    let guard = must_try_acquire(&lock, request.clone(), &context).await;
                    assert_eq!(fixture.call("acquire", kind, name).await, "refused", "{context}");
                    guard.release().await.unwrap();
                    assert_eq!(fixture.call("acquire", kind, name).await, "granted", "{context}");
                    assert_busy(&lock, request, &context).await;
                    assert_busy(&lock, long_lived(name).shared(), &context).await;
                    assert_eq!(fixture.call("release", kind, name).await, "released", "{context}");
                }
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Ending {
    Release,
    Drop,
    LastOfAnOwner,
    /// The owner's remaining claim expires long before the released one would have.
    LongestOfAnOwner,
    Forced,
    MinHold,
    MaxHold,
}

async fn check_every_ending(mut fixture: Fixture) {
    use Ending::{Drop, Forced, LastOfAnOwner, LongestOfAnOwner, MaxHold, MinHold, Release};
    let lock = fixture.lock.clone();
    let other = client_at(&fixture.url);
    let soon = Duration::from_secs(1);
    for kind in ["lock", "fair", "read", "write"] {
        for ending in [Release, Drop, LastOfAnOwner, LongestOfAnOwner, Forced, MinHold, MaxHold] {
            // Redisson names its channels differently if the name has a hash tag.
            let name = &*match ending {
                Drop | Forced | MinHold => format!("{{{kind}}} {ending:?}"),
                _ => format!("{kind} {ending:?}"),
            };
            let request = match ending {
                LastOfAnOwner | LongestOfAnOwner => long_lived(name).owner("job"),
                MinHold => long_lived(name).min_hold(soon),
                MaxHold => long_lived(name).max_hold(soon),
                _ => long_lived(name),
            };
            let guard = must_acquire(&lock, request.clone()).await;
            fixture.start_waiter(0, kind, name).await;
            let _kept = match ending {
                Release | MinHold => guard.release().await.map(|()| None).unwrap(),
                Drop => {
                    drop(guard);
                    None
                }
                LastOfAnOwner => {
                    let second = must_acquire(&other, request).await;
                    guard.release().await.unwrap();
                    second.release().await.map(|()| None).unwrap()
                }
                LongestOfAnOwner => {
                    let brief = must_acquire(&other, short_request(name, 500).owner("job")).await;
                    guard.release().await.unwrap();
                    // Only the expiry ends this claim, as after a crash.
                    std::mem::forget(brief);
                    None
                }
                Forced => {
                    assert!(other.force_release(guard.key(), Which::Whoever).await.unwrap());
                    Some(guard)
                }
                MaxHold => Some(guard),
            };
            fixture.expect_woken(name).await;
            assert_eq!(fixture.call("release", kind, name).await, "released", "{name}");
        }
    }
    let guard = must_acquire(&lock, long_lived("readers")).await;
    for thread in 0..3 {
        fixture.start_waiter(thread, "read", "readers").await;
    }
    guard.release().await.unwrap();
    for _ in 0..3 {
        fixture.expect_woken("every reader").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn every_ending_of_a_claim_wakes_redisson() {
    check_every_ending(Fixture::single().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn every_ending_of_a_claim_wakes_redisson_in_a_cluster() {
    check_every_ending(Fixture::cluster().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn a_rolled_back_or_cancelled_attempt_wakes_redisson() {
    let mut fixture = Fixture::single().await;
    // No replica confirms, so the attempt stays in flight while its claim is stored. Redisson must
    // subscribe in that time, which is slow in a JVM that has just started.
    let lock = client_at(&format!("{}&wait_replicas=1&wait_timeout=4s&op_timeout=5s", fixture.url));
    for kind in ["lock", "fair", "write"] {
        for cancel in [false, true] {
            let name = &*format!("{kind} {cancel}");
            let attempt = tokio::spawn(lock.try_acquire(long_lived(name)));
            eventually(TEST_TIMEOUT, name, || fixture.server.iter().all(|s| exists(s, name))).await;
            fixture.start_waiter(0, kind, name).await;
            if cancel {
                attempt.abort();
            }
            assert!(!matches!(attempt.await, Ok(Ok(_))), "{name}");
            fixture.expect_woken(name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn a_redisson_release_wakes_lockkit() {
    for mut fixture in [Fixture::single().await, Fixture::cluster().await] {
        for fair in [false, true] {
            let lock = client_at(&format!("{}&fair={fair}", fixture.url));
            for kind in ["lock", "read", "write", "fenced"] {
                for name in [format!("{kind} {fair}"), format!("{{{kind}}} {fair}")] {
                    assert_eq!(fixture.call("acquire", kind, &name).await, "granted");
                    let waiter = tokio::spawn(lock.acquire(long_lived(&name)));
                    fixture.wait_for_subscriber(&name).await;
                    // Let the attempts that follow the subscriptions finish.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    assert_eq!(fixture.call("release", kind, &name).await, "released");
                    let guard = within(WOKEN, &name, waiter).await.unwrap().unwrap();
                    guard.release().await.unwrap();
                }
            }
            assert!(lock.core().warnings().is_empty(), "{:?}", lock.core().warnings());
        }
    }
}

/// Pins the limits that the documentation lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn fencing_tokens_readers_and_semaphores_are_not_shared() {
    let mut fixture = Fixture::single().await;
    let lock = fixture.lock.clone();
    must_acquire(&lock, long_lived("fenced")).await.release().await.unwrap();
    assert_eq!(fixture.call("acquire", "fenced", "fenced").await, "granted");
    assert_eq!(fixture.call("token", "fenced", "fenced").await, "1");
    assert_eq!(lock.inspect(&Key::new("fenced").unwrap()).await.unwrap().unwrap().fence, None);

    let permit = |name| Request::new(name).permit(2.try_into().unwrap());
    for (kind, request) in [("read", long_lived("k").shared()), ("semaphore", permit("k"))] {
        let guard = must_acquire(&lock, request).await;
        let error = fixture.call("acquire", kind, "k").await;
        assert!(error.contains("WRONGTYPE"), "{kind}: {error}");
        guard.release().await.unwrap();
    }
    assert_eq!(fixture.call("acquire", "semaphore", "s").await, "granted");
    expect_config_error(&lock, permit("s"), "Redisson's counter is a foreign lock").await;
}
