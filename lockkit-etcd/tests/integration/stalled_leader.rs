//! A leader that is being defragmented responds to nothing. Its followers still read and write, but
//! cannot extend or look up a lease. Three proxies in front of one server simulate that.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Disconnect, Etcd, Toward};
use lockkit_core::{
    Attempt, BootInstant, Claim, Deadline, DistributedLock, Key, LockExt, Mode, Stage, Wake,
};
use lockkit_etcd::EtcdLock;
use lockkit_measure::proxy::{Filter, Item, Policy, Proxy};

use crate::batches::{LIMIT, hold, renew_all};
use crate::clients::*;

/// The key whose requests the test follows.
const KEY: &str = "followed";

/// Long enough that only the test causes keep-alives.
const TTL: Duration = Duration::from_secs(300);

/// A request is hedged after 1 s.
const PARAMS: &str = "ttl=300s&op_timeout=3s";

const MEMBERS: usize = 3;

#[derive(Debug, Default)]
struct Cluster {
    is_stalled: AtomicBool,
    /// The keep-alives and lookups that the followers have received since the stall began.
    stalled_requests: AtomicUsize,
    /// The requests and watches for [`KEY`] that the leader has received since then.
    misdirected: AtomicUsize,
}

/// Filters the HTTP/2 frames that a client sends on one connection.
#[derive(Debug)]
struct Member {
    cluster: Arc<Cluster>,
    is_leader: bool,
    received: Vec<u8>,
    stalled_streams: HashSet<Vec<u8>>,
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_LEN: usize = 9;
const DATA_FRAME: u8 = 0;
const GRPC_HEADER_LEN: usize = 5;

impl Member {
    fn next_frame(&mut self) -> Option<Vec<u8>> {
        let len = match self.received[..] {
            _ if self.received.starts_with(&PREFACE[..3]) => PREFACE.len(),
            [a, b, c, ..] => FRAME_HEADER_LEN + u32::from_be_bytes([0, a, b, c]) as usize,
            _ => return None,
        };
        (len <= self.received.len()).then(|| self.received.drain(..len).collect())
    }

    /// Only data is withheld, because the other frames carry the state of the connection.
    fn stalls(&mut self, frame: &[u8]) -> bool {
        if frame[3] != DATA_FRAME || !self.cluster.is_stalled.load(SeqCst) {
            return false;
        }
        let stream = &frame[5..FRAME_HEADER_LEN];
        let data = &frame[FRAME_HEADER_LEN..];
        if self.is_leader {
            if data.windows(KEY.len()).any(|window| window == KEY.as_bytes()) {
                self.cluster.misdirected.fetch_add(1, SeqCst);
            }
            return true;
        }
        if data.get(GRPC_HEADER_LEN..).is_some_and(is_lease_id) {
            self.cluster.stalled_requests.fetch_add(1, SeqCst);
            self.stalled_streams.insert(stream.to_vec());
        }
        self.stalled_streams.contains(stream)
    }
}

/// Whether the only field of a protobuf message is the first, and a number too large for a TTL.
fn is_lease_id(message: &[u8]) -> bool {
    matches!(message, [0x08, leading @ .., _]
        if leading.len() > 3 && leading.iter().all(|byte| byte & 0x80 != 0))
}

impl Filter for Member {
    fn receive(&mut self, toward: Toward, bytes: &[u8], _: bool) -> Vec<(Item, Duration)> {
        if toward != Toward::Server {
            let is_withheld = self.is_leader && self.cluster.is_stalled.load(SeqCst);
            return Vec::from_iter((!is_withheld).then(|| forward(bytes.to_vec())));
        }
        self.received.extend(bytes);
        let mut items = Vec::new();
        while let Some(frame) = self.next_frame() {
            if !self.stalls(&frame) {
                items.push(forward(frame));
            }
        }
        items
    }
}

fn forward(bytes: Vec<u8>) -> (Item, Duration) {
    (Item::Bytes(bytes), Duration::ZERO)
}

/// Returns a client that prefers the leader, and the proxies, of which the first is the leader.
fn connect(server: &Etcd, params: &str) -> (EtcdLock, Arc<Cluster>, [Proxy; MEMBERS]) {
    let cluster = Arc::<Cluster>::default();
    let proxies = std::array::from_fn(|index| {
        let cluster = Arc::clone(&cluster);
        let member = move || Member {
            cluster: Arc::clone(&cluster),
            is_leader: index == 0,
            received: Vec::new(),
            stalled_streams: HashSet::new(),
        };
        Proxy::start_filtered(0, vec![server.address()], member).unwrap()
    });
    (client(&proxies.each_ref().map(Proxy::address), params), cluster, proxies)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_keep_alives_and_lookups_do_not_move_other_requests() {
    let server = Etcd::start().unwrap();
    let rival = client(&[server.address()], PARAMS);
    let held = must_acquire(&rival, KEY).await;
    let (lock, cluster, _proxies) = connect(&server, PARAMS);
    let mut holders = hold(&lock, 1, TTL).await;
    let mut waiter = lock.contend(Claim::new(Key::new(KEY).unwrap(), Mode::Exclusive, TTL));
    let Attempt::Busy { mut wake, .. } =
        waiter.attempt(Stage::Wait, Deadline::after(LIMIT)).await.unwrap()
    else {
        panic!("a held key was granted");
    };
    server.wait_until_watchers(1, LIMIT).unwrap();

    cluster.is_stalled.store(true, SeqCst);
    // The client has no reason to leave the leader before a request is overdue.
    lock.ping().await.unwrap();
    cluster.misdirected.store(0, SeqCst);
    let renewal = tokio::spawn(async move { renew_all(&mut holders).await });
    let inspector = lock.clone();
    let lookup = tokio::spawn(async move { inspector.inspect(&Key::new("k0").unwrap()).await });
    // By then, the keep-alive has been sent to every member.
    let stalled = async {
        while cluster.stalled_requests.load(SeqCst) < MEMBERS * 2 {
            assert!(lock.try_acquire(KEY).await.unwrap().is_none());
            assert_eq!(cluster.misdirected.load(SeqCst), 0, "requests went to the stalled leader");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LIMIT, stalled).await.expect("no keep-alive stalled");

    // The interruption of the first watch has notified the waiter.
    let _ = tokio::time::timeout(Duration::ZERO, wake.woken()).await;
    held.release().await.unwrap();
    notified(&mut wake).await;
    assert_eq!(cluster.misdirected.load(SeqCst), 0, "a watch went to the stalled leader");

    cluster.is_stalled.store(false, SeqCst);
    assert!(renewal.await.unwrap().is_empty(), "the claim was reported as gone");
    lookup.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_keep_alive_does_not_delay_every_grant() {
    const SHORT_TTL: Duration = Duration::from_secs(30);
    /// A grant waits a quarter of this for a keep-alive.
    const TIMEOUT: Duration = Duration::from_secs(6);
    const GRANTS: usize = 3;
    let server = Etcd::start().unwrap();
    let (_, cluster, proxies) = connect(&server, PARAMS);
    let lock = client(&[proxies[1].address()], PARAMS);
    let _holders = hold(&lock, 1, SHORT_TTL).await;
    cluster.is_stalled.store(true, SeqCst);
    let stalled_at = Instant::now();
    // From this age, a new claim requests a keep-alive.
    tokio::time::sleep(SHORT_TTL / 6).await;

    let mut fastest = Duration::MAX;
    for _ in 0..GRANTS {
        let claim = Claim::new(Key::new(KEY).unwrap(), Mode::Exclusive, SHORT_TTL);
        let mut caller = lock.contend(claim);
        let start = Instant::now();
        assert!(matches!(
            caller.attempt(Stage::Try, Deadline::after(TIMEOUT)).await,
            Ok(Attempt::Granted { .. })
        ));
        fastest = fastest.min(start.elapsed());
        caller.release(Deadline::after(LIMIT)).await.unwrap();
    }
    assert!(cluster.stalled_requests.load(SeqCst) > 0, "no keep-alive stalled");
    assert!(fastest < TIMEOUT / 5, "every grant waited for the keep-alive: {fastest:?}");

    // From this age, a claim on the first lease would have to be renewed at once.
    tokio::time::sleep_until((stalled_at + SHORT_TTL / 3).into()).await;
    let mut caller = lock.contend(Claim::new(Key::new(KEY).unwrap(), Mode::Exclusive, SHORT_TTL));
    let Attempt::Granted { lease, .. } =
        caller.attempt(Stage::Try, Deadline::after(TIMEOUT)).await.unwrap()
    else {
        panic!("a free key was refused");
    };
    let age = BootInstant::now().since(lease.sent);
    assert!(age < SHORT_TTL / 3, "the claim joined a stalled lease, which is {age:?} old");
}

async fn notified(wake: &mut Wake) {
    tokio::time::timeout(LIMIT, wake.woken()).await.expect("the watch did not follow");
}

/// The proxy that gets the client's requests. On a busy machine, that may not be the first.
async fn preferred<'a>(lock: &EtcdLock, proxies: &'a [Proxy; MEMBERS]) -> &'a Proxy {
    let received = || proxies.each_ref().map(|proxy| proxy.counters().unwrap().client_bytes);
    loop {
        let before = received();
        lock.ping().await.unwrap();
        let after = received();
        if let [index] = Vec::from_iter((0..MEMBERS).filter(|n| after[*n] > before[*n]))[..] {
            return &proxies[index];
        }
    }
}

/// Only its keep-alives can show an idle waiter that its member is dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_and_watches_leave_a_dead_member() {
    const SHORT_TTL: Duration = Duration::from_secs(6);
    let server = Etcd::start().unwrap();
    let rival = client(&[server.address()], PARAMS);
    for has_crashed in [false, true] {
        let held = must_acquire(&rival, KEY).await;
        let (lock, _, proxies) = connect(&server, "ttl=6s");
        let claim = Claim::new(Key::new(KEY).unwrap(), Mode::Exclusive, SHORT_TTL);
        let mut waiter = lock.contend(claim);
        assert!(matches!(
            waiter.attempt(Stage::Wait, Deadline::after(LIMIT)).await,
            Ok(Attempt::Busy { .. })
        ));
        eventually(Strict(LIMIT), "the waiter watches", || server.watchers().unwrap() > 0).await;

        let member = preferred(&lock, &proxies).await;
        if has_crashed {
            member.refuse().unwrap();
            member.cut(Disconnect::Reset).unwrap();
        } else {
            member.set_policy(Toward::Both, Policy::Hold).unwrap();
        }
        let extensions = || server.metric("etcd_debugging_lease_renewed_total", &[]).unwrap();
        let before = extensions();
        eventually(Strict(SHORT_TTL), "the lease is extended", || extensions() > before).await;
        // The watch on an unresponsive member stays open.
        let expected = if has_crashed { 1 } else { 2 };
        let has_followed = || server.watchers().unwrap() >= expected;
        eventually(Strict(LIMIT), "the watch follows", has_followed).await;

        held.release().await.unwrap();
        assert!(matches!(
            waiter.attempt(Stage::Wait, Deadline::after(LIMIT)).await,
            Ok(Attempt::Granted { .. })
        ));
        waiter.release(Deadline::after(LIMIT)).await.unwrap();
        drop(proxies);
        server.wait_until_watchers(0, LIMIT).unwrap();
    }
}
