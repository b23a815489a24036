//! Session expiry, external sessions, clock steps and paused processes.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use conformance_tests::assert_not_reentrant;
use conformance_tests::servers::{Disconnect, Framing, Proxy, Toward, Zookeeper};
use lockkit_core::{LockExt, LossReason, Request, Settings};
use lockkit_zk::{ZkLock, ZkOptions};
use rustix::process::{Pid, Signal, kill_process};
use zookeeper_client::{Acls, Client, CreateMode};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_affects_only_the_claims_of_that_session() {
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=9s");
    let other = client(&[server().address()], "");
    let a = must_acquire(&lock, "ends-a").await;
    let b = must_acquire(&lock, "ends-b").await;
    let same_client = must_acquire(&lock, Request::new("ends-c").ttl(Duration::from_secs(8))).await;
    let elsewhere = must_acquire(&other, "ends-d").await;
    let waiter = tokio::spawn(lock.acquire(waiting_request("ends-d")));
    wait_for_queue_len(server(), "ends-d", 2).await;
    let node = queue(server(), "ends-a").remove(0);
    // Disconnect the client first, as in a real expiry.
    proxy.refuse();
    server().expire(session_of(server(), &node)).unwrap();
    proxy.accept().unwrap();
    for guard in [&a, &b] {
        let lost = within(Duration::from_secs(2), "the loss is reported", guard.lost()).await;
        let LossReason::SessionEnded { detail } = lost.reason else { panic!("{lost}") };
        assert!(detail.contains("expired"), "{detail}");
        assert!(guard.release().await.unwrap_err().is_lost());
    }
    assert!(same_client.is_held() && elsewhere.is_held());
    // The waiter queues again on a new session, which new claims use too.
    wait_for_queue_len(server(), "ends-d", 2).await;
    must_acquire(&lock, "ends-a").await.release().await.unwrap();
    elsewhere.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_session_is_used_and_left_open() {
    let client = Client::connect(&server().address().to_string()).await.unwrap();
    let mut options = ZkOptions::default();
    options.prefix = String::new();
    let new = || ZkLock::from_client(client.clone(), Settings::default(), options.clone()).unwrap();
    let lock = new();
    assert_not_reentrant([&lock, &new()], "external").await;
    let guard = must_acquire(&lock, "external").await;
    assert!(guard.remaining() <= client.session_timeout());
    let node = queue(server(), "external").remove(0);
    assert_eq!(session_of(server(), &node), client.session_id().0);
    guard.release().await.unwrap();
    assert!(lock.close(TIMEOUT).await);
    drop(lock);
    client.check_stat("/external").await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keys_of_a_call_that_outlasts_close_share_a_session() {
    let lock = client(&[server().address()], "");
    let other = client(&[server().address()], "");
    let keys = ["outlasts-a", "outlasts-b", "outlasts-c"];
    let first = must_acquire(&other, keys[0]).await;
    let call = tokio::spawn(lock.all(keys.map(waiting_request)));
    wait_for_queue_len(server(), keys[0], 2).await;
    lock.close(TIMEOUT).await;
    first.release().await.unwrap();

    let guards = call.await.unwrap().unwrap();
    let sessions = keys.map(|key| session_of(server(), &queue(server(), key)[0]));
    assert_eq!(sessions, [sessions[0]; 3]);
    guards.release().await.unwrap();
}

/// How many seconds the server's clock is ahead, according to the creation time of a new node.
async fn clock_offset(server: &Zookeeper) -> i64 {
    let client = Client::connect(&server.address().to_string()).await.unwrap();
    let options = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
    let (stat, _) = client.create("/now", b"", &options).await.unwrap();
    stat.ctime / 1000 - i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap()
}

/// The server times sessions with a monotonic clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_server_clock_steps() {
    let server = Zookeeper::builder().own_clock().start().unwrap();
    let lock = client(&[server.address()], &format!("ttl=3s&{LONG_TIMEOUTS}"));
    let other = client(&[server.address()], LONG_TIMEOUTS);
    let guard = must_acquire(&lock, "clock").await;
    for offset in [3600, -3600] {
        server.clock().unwrap().set(offset).unwrap();
        let measured = clock_offset(&server).await;
        assert!(measured.abs_diff(offset) < 60, "the server's clock is off by {measured} s");
        let lost = tokio::time::timeout(Duration::from_secs(4), guard.lost()).await;
        assert!(lost.is_err(), "{offset}: {lost:?}");
        assert!(
            other.try_acquire("clock").await.unwrap().is_none(),
            "two holders at offset {offset}"
        );
    }
    guard.release().await.unwrap();
    must_acquire(&other, "clock").await.release().await.unwrap();
}

/// Either the delete or the expiry freed the lock, and the holder had finished with it by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_succeeds_if_the_session_expires_before_the_response() {
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=9s&op_timeout=5s");
    let guard = must_acquire(&lock, "outlived").await;
    let session = session_of(server(), &queue(server(), "outlived")[0]);
    proxy.hold(Toward::Client);
    let release = tokio::spawn(async move { guard.release().await });
    wait_for_queue_len(server(), "outlived", 0).await;
    proxy.refuse();
    proxy.disconnect(Disconnect::Reset);
    server().expire(session).unwrap();
    proxy.pass(Toward::Client);
    proxy.accept().unwrap();
    within(TIMEOUT, "the release", release).await.unwrap().expect("the release should succeed");
}

/// A child process that runs [`child`] and holds the lock. It is killed on drop.
struct Holder(Child);

impl Holder {
    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.0.id()).unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

const URL_VAR: &str = "LOCKKIT_TEST_URL";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_paused_beyond_its_session_timeout_loses_the_lock() {
    let mut process = Command::new(std::env::current_exe().unwrap())
        .args(["faults::sessions::child", "--exact", "--ignored", "--nocapture"])
        .env(URL_VAR, format!("zk://{}?prefix=&ttl=3s", server().address()))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
    let holder = Holder(process);
    let mut wait_for_line =
        |expected: &str| output.by_ref().any(|line| line.unwrap().ends_with(expected));
    assert!(tokio::task::block_in_place(|| wait_for_line("held")));
    holder.signal(Signal::STOP);
    let other = client(&[server().address()], LONG_TIMEOUTS);
    let rival = must_acquire(&other, "stopped").await;
    holder.signal(Signal::CONT);
    assert!(tokio::task::block_in_place(|| wait_for_line("lost at once")));
    // The child queues after the rival, on a new session.
    wait_for_queue_len(server(), "stopped", 2).await;
    assert!(rival.is_held());
    rival.release().await.unwrap();
    assert!(tokio::task::block_in_place(|| wait_for_line("held again")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "not applicable: entry point of a child process"]
async fn child() {
    let Ok(url) = std::env::var(URL_VAR) else { return };
    let lock = open(&url);
    let guard = must_acquire(&lock, "stopped").await;
    // Read the clock first: the parent pauses this process as soon as it prints "held".
    let mut last = std::time::Instant::now();
    println!("held");
    // `is_held` must be false immediately after the pause, without waiting for a timer.
    let lost_on_resume = loop {
        // The pause can begin at any point, so read the clock only once, and after `is_held`.
        let held = guard.is_held();
        let now = std::time::Instant::now();
        let was_paused = now.duration_since(last) > Duration::from_millis(1_500);
        last = now;
        if was_paused || !held {
            break was_paused && !guard.is_held();
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    println!("{}", if lost_on_resume { "lost at once" } else { "still held" });
    let again = must_acquire(&lock, "stopped").await;
    println!("held again");
    drop(again);
    std::future::pending::<()>().await;
}
