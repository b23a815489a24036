//! Unusable servers, dead and slow connections, and runtimes that cannot drive a connection.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use conformance_tests::servers::{
    Action, Disconnect, Framing, Proxy, Rule, Stale, Toward, Zookeeper,
};
use lockkit_core::{
    Attempt, Deadline, DistributedLock, LockExt, Released, Renewal, Request, Stage,
};
use tokio::runtime::Builder;

use super::fixture::*;

/// The driver picks the first server at random, so this repeats until it has picked `unusable`.
async fn assert_starts_despite(unusable: &Proxy, usable: SocketAddr, params: &str) {
    let before = unusable.total();
    while unusable.total() == before {
        // `ping` would contact every server.
        client(&[unusable.address(), usable], params).list("none", None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_first_server_does_not_prevent_start_up() {
    let address = server().address();
    client(&[address], LONG_TIMEOUTS).ping().await.unwrap();
    let unresponsive = Proxy::start_framed(address, Framing::Raw).unwrap();
    unresponsive.blackhole(Toward::Both);
    for params in ["op_timeout=5s", "connect_timeout=2s"] {
        assert_starts_despite(&unresponsive, address, params).await;
    }

    // A server that is read-only or has no leader closes the connection during the handshake.
    let closing = Proxy::start_framed(address, Framing::Raw).unwrap();
    closing.rule(Rule::requests("\0").act(Action::CutAtAnswer(Disconnect::Finish)));
    assert_starts_despite(&closing, address, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_try_finds_its_own_node() {
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], LONG_TIMEOUTS);
    for (key, disconnects) in [("try-slow", false), ("try-cut", true)] {
        must_acquire(&lock, key).await.release().await.unwrap();
        let mut claim = contender(&lock, key);
        proxy.hold(Toward::Client);
        claim.attempt(Stage::Try, Deadline::after(Duration::from_millis(500))).await.unwrap_err();
        wait_for_queue_len(server(), key, 1).await;
        let first = queue(server(), key);
        if disconnects {
            proxy.disconnect(Disconnect::Reset);
        }
        proxy.pass(Toward::Client);
        let attempt = claim.attempt(Stage::Try, Deadline::after(TIMEOUT)).await.unwrap();
        assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
        assert_eq!(queue(server(), key), first);
    }
}

#[test]
fn a_runtime_without_io_or_timers_prints_no_panic() {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        print(panic);
    }));
    let lock = client(&[server().address()], LONG_TIMEOUTS);
    let mut builders = [(); 3].map(|()| Builder::new_current_thread());
    builders[0].enable_io();
    builders[1].enable_time();
    for mut builder in builders {
        builder.build().unwrap().block_on(async {
            lock.ping().await.unwrap();
            for _ in 0..3 {
                must_acquire(&lock, "bare-runtime").await.release().await.unwrap();
            }
        });
    }
    assert_eq!(PANICS.load(Ordering::Relaxed), 0);
}

/// With this TTL, the driver alone would wait 16 seconds before it reconnected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_and_its_watches_move_off_a_dead_connection() {
    let server = Zookeeper::builder().set("maxSessionTimeout", 60_000).start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=40s&poll_min=60s&poll_max=60s");
    let other = client(&[server.address()], LONG_TIMEOUTS);
    let mut holder = holding(&lock, "moved").await;
    let session = session_of(&server, &queue(&server, "moved")[0]);
    let blocker = must_acquire(&other, "awaited").await;
    let waiter = tokio::spawn(lock.acquire(Request::new("awaited").timeout(TIMEOUT * 2)));
    wait_for_queue_len(&server, "awaited", 2).await;

    // The second round starts from a driver client that has already taken over.
    for _ in 0..2 {
        proxy.forget(Stale::Discard);
        let renewal = holder.renew(Deadline::after(Duration::from_secs(8))).await.unwrap();
        assert!(matches!(renewal, Renewal::Extended(_)), "{renewal:?}");
    }
    assert_eq!(session_of(&server, &queue(&server, "moved")[0]), session);
    blocker.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(holder.release(Deadline::after(TIMEOUT)).await.unwrap(), Released::Freed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_connection_stays_in_use() {
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=9s&op_timeout=300ms");
    let mut holder = holding(&lock, "slow-connection").await;
    proxy.delay(Toward::Both, Duration::from_millis(400));
    // A resumed session would have to present its id in a connect request.
    let session = session_of(server(), &queue(server(), "slow-connection")[0]);
    let resumed = proxy.rule(Rule::requests(session.to_be_bytes()));
    for _ in 0..3 {
        assert!(matches!(
            holder.renew(Deadline::after(TIMEOUT)).await.unwrap(),
            Renewal::Extended(_)
        ));
    }
    assert_eq!(resumed.count(), 0);
}

/// A session that has a backlog is slower than a new one, and brings the backlog to its next server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_is_slow_on_every_connection_stops_moving() {
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=9s&op_timeout=600ms");
    let _earlier = holding(&lock, "before-the-queue").await;
    let session = session_of(server(), &queue(server(), "before-the-queue")[0]);
    let resumed = proxy.rule(Rule::requests(session.to_be_bytes()));
    proxy.rule(Rule::requests("/backlog").act(Action::Delay(Duration::from_millis(800))));

    let attempt = contender(&lock, "backlog").attempt(Stage::First, Deadline::after(TIMEOUT)).await;
    let moves = resumed.count();
    assert!(matches!(attempt, Ok(Attempt::Granted { .. })), "after {moves} moves: {attempt:?}");
}

/// With local sessions, a slow ensemble still opens a session at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_stays_in_use_while_only_writes_are_slow() {
    /// The header of a version check within a transaction, which is how a client makes a quorum write.
    const CHECK: [u8; 9] = [0, 0, 0, 13, 0, 255, 255, 255, 255];
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=9s&op_timeout=300ms");
    let mut holder = holding(&lock, "slow-writes").await;
    let session = session_of(server(), &queue(server(), "slow-writes")[0]);
    let resumed = proxy.rule(Rule::requests(session.to_be_bytes()));
    let writes = proxy.rule(Rule::requests(CHECK).act(Action::Delay(Duration::from_millis(800))));
    while writes.count() < 3 {
        assert!(matches!(
            holder.renew(Deadline::after(TIMEOUT)).await.unwrap(),
            Renewal::Extended(_)
        ));
    }
    assert_eq!(resumed.count(), 0, "the session moved");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_ping_waits_for_a_slow_ensemble_that_opens_its_session_at_once() {
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let delay = Action::Delay(Duration::from_millis(600));
    // The request for a session contains no path.
    let requests = proxy.rule(Rule::requests("/").act(delay));
    client(&[proxy.address()], "ttl=20s&op_timeout=300ms").ping().await.unwrap();
    assert!(requests.count() > 0, "no request was delayed");
}
