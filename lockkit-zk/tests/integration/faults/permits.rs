//! Waiters that can hold a key together are notified together. The claims here never poll.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::servers::{Action, Disconnect, Framing, Proxy, Rule};
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Key, LockExt, Mode, Stage, Wake,
};
use lockkit_zk::ZkLock;
use tokio::task::JoinSet;
use zookeeper_client::{Acls, Client, CreateMode, EventType};

use super::fixture::*;

fn permit(limit: usize) -> Mode {
    Mode::Permit { limit: NonZeroU32::new(limit.try_into().unwrap()).unwrap() }
}

fn clients(params: &str) -> [ZkLock; 2] {
    [(); 2].map(|()| client(&[server().address()], &format!("{LONG_TIMEOUTS}&{params}")))
}

struct Caller {
    claim: Box<dyn Contender>,
    wake: Wake,
}

impl Caller {
    fn new(lock: &ZkLock, key: &str, mode: Mode) -> Self {
        let claim = Claim::new(Key::new(key).unwrap(), mode, lock.core().settings().ttl);
        Self { claim: lock.contend(claim), wake: Wake::never() }
    }

    /// Returns the fencing token if the claim is granted.
    async fn attempt(&mut self, stage: Stage) -> Option<u64> {
        match self.claim.attempt(stage, Deadline::after(TIMEOUT)).await.unwrap() {
            Attempt::Granted { fence, .. } => Some(fence.unwrap()),
            Attempt::Busy { wake, .. } => {
                self.wake = wake;
                None
            }
        }
    }

    async fn notified(&mut self) {
        within(TIMEOUT, "the waiter is notified", self.wake.woken()).await;
    }

    async fn release(&mut self) {
        self.claim.release(Deadline::after(TIMEOUT)).await.unwrap();
    }
}

/// Queues `count` claims that alternate between `clients`, of which the first `holders` are granted.
async fn join(
    clients: &[ZkLock],
    key: &str,
    mode: Mode,
    holders: usize,
    count: usize,
) -> Vec<Caller> {
    let mut callers = Vec::new();
    for n in 0..count {
        let mut caller = Caller::new(&clients[n % clients.len()], key, mode);
        assert_eq!(caller.attempt(Stage::Wait).await.is_some(), n < holders, "claim {n}");
        callers.push(caller);
    }
    callers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_for_free_permits_acquire_together() {
    const LIMIT: usize = 4;
    let mut callers = join(&clients(""), "permits-together", permit(LIMIT), LIMIT, LIMIT * 4).await;
    let mut last_fence = 0;
    while callers.len() > LIMIT {
        for mut holder in callers.drain(..LIMIT) {
            holder.release().await;
        }
        // In reverse, so that no waiter can rely on the grant of an earlier one.
        let mut fences = Vec::new();
        for waiter in callers[..LIMIT].iter_mut().rev() {
            waiter.notified().await;
            fences.insert(0, waiter.attempt(Stage::Wait).await.expect("a permit is free"));
        }
        assert!(last_fence < fences[0] && fences.is_sorted_by(|a, b| a < b), "{fences:?}");
        last_fence = fences[LIMIT - 1];
        for waiter in callers.iter_mut().skip(LIMIT).take(LIMIT) {
            waiter.notified().await;
            assert_eq!(waiter.attempt(Stage::Wait).await, None, "more holders than permits");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_behind_a_writer_acquire_together() {
    let clients = clients("");
    let mut writer = holding(&clients[0], "permits-readers").await;
    let mut readers = join(&clients, "permits-readers", Mode::Shared, 0, 6).await;
    writer.release(Deadline::after(TIMEOUT)).await.unwrap();
    for reader in readers.iter_mut().rev() {
        reader.notified().await;
        assert!(reader.attempt(Stage::Wait).await.is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_just_before_the_watch_is_not_missed() {
    let clients = clients("");
    let mut callers = join(&clients, "permits-race", permit(2), 2, 4).await;
    // This attempt selects the node of the third claim, and the next one watches it.
    let mut last = Caller::new(&clients[0], "permits-race", permit(2));
    assert_eq!(last.attempt(Stage::First).await, None);
    for n in 0..2 {
        callers[n].release().await;
        callers[n + 2].notified().await;
        assert!(callers[n + 2].attempt(Stage::Wait).await.is_some());
    }
    assert_eq!(last.attempt(Stage::Wait).await, None);
    callers[3].release().await;
    last.notified().await;
    assert!(last.attempt(Stage::Wait).await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_are_notified_without_the_write_permission() {
    let clients = clients("acl=world:anyone:cdr");
    let mut callers = join(&clients, "permits-cdr", permit(2), 2, 7).await;
    // The first holder stays, and so does the waiter that acquires next.
    for (holder, waiter) in [(1, 2), (0, 3), (3, 4), (4, 5), (5, 6)] {
        callers[holder].release().await;
        callers[waiter].notified().await;
        assert!(callers[waiter].attempt(Stage::Wait).await.is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_are_notified_after_a_listing_has_failed() {
    const KEY: &str = "permits-cut";
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let mut holders = join(&clients(""), KEY, permit(2), 2, 2).await;
    let mut waiters =
        join(&[client(&[proxy.address()], LONG_TIMEOUTS)], KEY, permit(2), 0, 2).await;
    // Only a listing names the claims.
    proxy.rule(Rule::responses("permit-2").act(Action::Cut(Disconnect::Reset)).times(1));
    for (holder, waiter) in holders.iter_mut().zip(&mut waiters) {
        holder.release().await;
        waiter.notified().await;
        assert!(waiter.attempt(Stage::Wait).await.is_some());
    }
}

/// A waiter of 0.1.5 watches the node just before its own, until that claim rewrites it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_notifies_a_waiter_of_the_previous_release() {
    let mut callers = join(&clients(""), "permits-old", permit(2), 2, 3).await;
    let previous = queue(server(), "permits-old").pop().unwrap();
    let old = Client::connect(&server().address().to_string()).await.unwrap();
    let options = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
    old.create("/permits-old/old-permit-2-lock-", &[], &options).await.unwrap();
    let (_, _, watcher) = old.get_and_watch_data(&previous).await.unwrap();
    callers[0].release().await;
    callers[2].notified().await;
    assert!(callers[2].attempt(Stage::Wait).await.is_some());
    let event = within(TIMEOUT, "the node is rewritten", watcher.changed()).await;
    assert_eq!(event.event_type, EventType::NodeDataChanged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_costs_one_listing_per_client() {
    const KEY: &str = "permits-herd";
    const LIMIT: u32 = 16;
    /// With more, the clients would be backlogged.
    const WAITERS: usize = 64;
    const RELEASES: usize = 10;
    /// One for each client, and one for the waiter that moves to the front.
    const LISTINGS_PER_RELEASE: usize = 3;
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let params = format!("poll_min=300s&poll_max=300s&{LONG_TIMEOUTS}");
    let clients = [(); 2].map(|()| client(&[proxy.address()], &params));
    let request = || waiting_request(KEY).wait_forever().permit(NonZeroU32::new(LIMIT).unwrap());
    let mut held = Vec::new();
    for _ in 0..LIMIT {
        held.push(clients[0].acquire(request()).await.unwrap());
    }
    let mut waiters = JoinSet::new();
    for n in 0..WAITERS {
        waiters.spawn(clients[n % 2].acquire(request()));
    }
    wait_for_queue_len(server(), KEY, held.len() + WAITERS).await;
    // Every listing names this node, and no other response does.
    let last = queue(server(), KEY).pop().unwrap();
    let listings = proxy.rule(Rule::responses(last.rsplit_once('/').unwrap().1));
    let settled = async || loop {
        let before = listings.count();
        tokio::time::sleep(Duration::from_millis(300)).await;
        if listings.count() == before {
            return usize::try_from(before).unwrap();
        }
    };
    let before = settled().await;
    for _ in 0..RELEASES {
        held.pop().unwrap().release().await.unwrap();
        let next = within(TIMEOUT, "the next waiter acquires", waiters.join_next()).await;
        held.insert(0, next.unwrap().unwrap().unwrap());
    }
    let count = settled().await - before;
    // The allowance is for the periodic search for orphaned nodes.
    let expected = RELEASES..=RELEASES * (LISTINGS_PER_RELEASE + 1);
    assert!(expected.contains(&count), "{count} listings for {RELEASES} releases");
    assert!(waiters.try_join_next().is_none(), "more holders than permits");
}
