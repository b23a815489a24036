//! A model store behind a network, on the paused clock of the test's runtime.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lockkit_core::testing::{TestLock, core_on_clock_of, now};
use lockkit_core::{
    Attempt, Bell, Capabilities, Claim, ClaimOps, Contender, Core, Deadline, DistributedLock,
    Holder, Key, Lease, Mode, Released, Renewal, Result, Settings, Stage, Token, Wake, Watched,
};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The first attempt after a release wins.
    Unordered,
    /// Like Redis: the store also keeps the claims that join the chain of their client.
    UnorderedWithChains,
    /// Like SQL: a waiter also reads before it writes.
    ReadsFirst,
    /// Like Redis with `fair=true`: waiters queue in the store.
    Fifo,
    /// Like etcd: such a waiter can also follow another one of its client.
    FifoWithChains,
}

impl Kind {
    pub(super) fn is_fifo(self) -> bool {
        matches!(self, Self::Fifo | Self::FifoWithChains)
    }
}

#[derive(Debug)]
pub(super) struct Store {
    kind: Kind,
    clock: TestLock,
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) round_trip: Duration,
    pub(super) stalled_until: Instant,
    /// The store serves one request at a time, and needs this long for each.
    pub(super) service_time: Duration,
    busy_until: Instant,
    /// As in a migration.
    pub(super) waiters_block_others: bool,
    /// As on etcd, if the lease of a follower needs a keep-alive first.
    pub(super) refuses_followers: bool,
    pub(super) loses_notifications: bool,
    /// When each request was sent.
    pub(super) requests: Vec<Instant>,
    /// When each place in a FIFO queue was abandoned.
    pub(super) abandoned: Vec<Instant>,
    keys: HashMap<Key, Entry>,
}

#[derive(Debug, Default)]
struct Entry {
    holders: Vec<Claim>,
    waiters: VecDeque<(Claim, Arc<Bell>)>,
    /// Each has its own bell, because a bell wakes its listeners in an order that no seed determines.
    watchers: Vec<Arc<Bell>>,
    /// The fencing token of each claim that has joined the queue or been granted.
    fences: HashMap<Token, u64>,
    last_fence: u64,
    /// The client whose chain the holders are.
    chain: Option<Token>,
}

/// Whether claims in the `others` modes leave no room for one in `mode`.
pub(super) fn excludes(mut others: impl Iterator<Item = Mode>, mode: Mode) -> bool {
    match mode {
        Mode::Shared => others.any(|other| other != Mode::Shared),
        Mode::Permit { limit } => others.nth(limit.get() as usize - 1).is_some(),
        _ => others.next().is_some(),
    }
}

impl Entry {
    fn admits(&self, kind: Kind, claim: &Claim) -> bool {
        if claim.owner.is_some() && self.holders.iter().any(|holder| holder.owner == claim.owner) {
            return true;
        }
        let holders = self.holders.iter().map(|holder| holder.mode);
        let waiters = self.waiters.iter().map(|(waiter, _)| waiter);
        let ahead = waiters.take_while(|waiter| waiter.token != claim.token);
        // Even without a queue, a waiting writer blocks new readers.
        if kind.is_fifo() || claim.mode == Mode::Shared {
            return !excludes(holders.chain(ahead.map(|waiter| waiter.mode)), claim.mode);
        }
        !excludes(holders, claim.mode)
    }

    /// The waiters whose attempt would succeed.
    fn admitted(&self, kind: Kind) -> impl Iterator<Item = &(Claim, Arc<Bell>)> {
        let is_admitted = move |(waiter, _): &&(Claim, Arc<Bell>)| self.admits(kind, waiter);
        let front =
            self.waiters.iter().take_while(move |entry| !kind.is_fifo() || is_admitted(entry));
        front.filter(is_admitted)
    }

    /// Issues a fencing token, unless the claim has one.
    fn fence(&mut self, token: Token) -> u64 {
        self.last_fence += 1;
        *self.fences.entry(token).or_insert(self.last_fence)
    }

    /// The fencing token of the claim before this waiter.
    fn predecessor(&self, token: Token) -> Option<u64> {
        let claims = self.holders.iter().chain(self.waiters.iter().map(|(waiter, _)| waiter));
        let before = claims.take_while(|claim| claim.token != token).last()?;
        self.fences.get(&before.token).copied()
    }

    fn is_held_by(&self, token: Token) -> bool {
        self.holders.iter().any(|holder| holder.token == token)
    }

    fn holder(&self) -> Option<Holder> {
        let claim = self.holders.first()?;
        let mut holder = Holder::new(claim.mode);
        holder.token = Some(claim.token);
        Some(holder)
    }

    fn remove(&mut self, token: Token) {
        self.holders.retain(|holder| holder.token != token);
        if let Some(index) = self.waiters.iter().position(|(waiter, _)| waiter.token == token) {
            self.waiters.remove(index);
        }
    }
}

impl Store {
    pub(super) fn new(kind: Kind, round_trip: Duration) -> Arc<Self> {
        let state = Mutex::new(State {
            round_trip,
            stalled_until: Instant::now(),
            service_time: Duration::ZERO,
            busy_until: Instant::now(),
            waiters_block_others: false,
            refuses_followers: false,
            loses_notifications: false,
            requests: Vec::new(),
            abandoned: Vec::new(),
            keys: HashMap::new(),
        });
        Arc::new(Self { kind, clock: TestLock::new(), runtime: Handle::current(), state })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn client(self: &Arc<Self>, settings: Settings) -> Arc<dyn DistributedLock> {
        self.client_with(settings, |_| ())
    }

    pub(super) fn client_with(
        self: &Arc<Self>,
        settings: Settings,
        adjust: fn(&mut Capabilities),
    ) -> Arc<dyn DistributedLock> {
        let mut capabilities = self.clock.core().capabilities().clone();
        // Redis has this with and without a queue, and SQL does not.
        capabilities.stored_reentrancy = self.kind != Kind::ReadsFirst;
        adjust(&mut capabilities);
        capabilities.fair = self.kind.is_fifo();
        capabilities.forms_chains =
            matches!(self.kind, Kind::FifoWithChains | Kind::UnorderedWithChains);
        let core = core_on_clock_of(self.clock.core(), capabilities, settings);
        Arc::new(Client { core, store: Arc::clone(self), id: Token::new() })
    }

    /// The number of holders and waiters.
    pub(super) fn entries(&self) -> usize {
        self.state().keys.values().map(|entry| entry.holders.len() + entry.waiters.len()).sum()
    }

    /// The stored claim with this `token`.
    pub(super) fn claim(&self, token: Token) -> Claim {
        let state = self.state();
        let waiters = state.keys.values().flat_map(|entry| &entry.waiters).map(|(claim, _)| claim);
        let holders = state.keys.values().flat_map(|entry| &entry.holders);
        holders.chain(waiters).find(|claim| claim.token == token).unwrap().clone()
    }

    fn now(&self) -> Instant {
        let _context = self.runtime.enter();
        Instant::now()
    }

    async fn travel(&self) {
        let one_way = self.state().round_trip / 2;
        sleep(one_way).await;
        let stalled_until = self.state().stalled_until;
        sleep_until(stalled_until).await;
    }

    async fn wait_for_service(&self) {
        let service_time = self.state().service_time;
        if !service_time.is_zero() {
            let served_at = self.state().busy_until.max(Instant::now()) + service_time;
            self.state().busy_until = served_at;
            sleep_until(served_at).await;
        }
    }

    fn notify(self: &Arc<Self>, bell: &Arc<Bell>) {
        let store = Arc::clone(self);
        let bell = Arc::clone(bell);
        self.runtime.spawn(async move {
            store.travel().await;
            if !store.state().loses_notifications {
                bell.ring();
            }
        });
    }
}

#[derive(Debug)]
struct Client {
    core: Core,
    id: Token,
    store: Arc<Store>,
}

impl DistributedLock for Client {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        ModelContender {
            store: Arc::clone(&self.store),
            claim,
            bell: Arc::default(),
            expects_grant: false,
            place: Arc::default(),
            has_followed: false,
            client: self.id,
            has_joined: false,
        }
        .into_contender()
    }
}

#[derive(Debug, Clone)]
struct ModelContender {
    store: Arc<Store>,
    claim: Claim,
    bell: Arc<Bell>,
    expects_grant: bool,
    /// The fencing token and the lease of a claim that waits in the store.
    place: Arc<Mutex<Option<(u64, Lease)>>>,
    has_followed: bool,
    client: Token,
    has_joined: bool,
}

impl ModelContender {
    /// The request runs in a task, because a backend's own timers do not use the paused clock.
    async fn request<T: Send + 'static>(
        &self,
        execute: impl FnOnce(&Self, &mut Entry) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        let request = self.store.runtime.spawn(async move {
            let key = this.claim.key.clone();
            this.store.state().requests.push(Instant::now());
            this.store.travel().await;
            this.store.wait_for_service().await;
            let response = execute(&this, this.store.state().keys.entry(key).or_default());
            this.store.travel().await;
            response
        });
        request.await.unwrap()
    }

    fn lease(&self) -> Lease {
        Lease::new(now(self.store.clock.core()), self.claim.ttl)
    }

    /// Returns the refusal, if the key is busy.
    fn check(&self, entry: &mut Entry, stage: Stage) -> Option<Attempt> {
        let token = self.claim.token;
        if self.has_joined && entry.chain == Some(self.client) && !entry.holders.is_empty() {
            entry.remove(token);
            entry.holders.push(self.claim.clone());
            *self.place.lock().unwrap() = Some((entry.fence(token), self.lease()));
            let wake = Wake::never().behind(entry.predecessor(token));
            return Some(Attempt::Busy { wake, holder: entry.holder(), free_in: None });
        }
        if entry.is_held_by(token) || entry.admits(self.store.kind, &self.claim) {
            return None;
        }

        let waits = stage == Stage::Wait || (stage == Stage::First && self.store.kind.is_fifo());
        if waits && entry.waiters.iter().rev().all(|(waiter, _)| waiter.token != token) {
            entry.waiters.push_back((self.claim.clone(), Arc::clone(&self.bell)));
        }
        let mut wake = if stage == Stage::Wait { self.bell.listen() } else { Wake::never() };
        if waits && self.store.kind == Kind::FifoWithChains {
            *self.place.lock().unwrap() = Some((entry.fence(token), self.lease()));
            wake = wake.behind(entry.predecessor(token));
        }
        Some(Attempt::Busy { wake: wake.reliable_if(true), holder: entry.holder(), free_in: None })
    }
}

impl ClaimOps for ModelContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, _: Deadline) -> Result<Attempt> {
        let expects_grant = std::mem::take(&mut self.expects_grant);
        if self.store.kind == Kind::ReadsFirst
            && !expects_grant
            && stage == Stage::Wait
            && let Some(busy) = self.request(move |this, entry| this.check(entry, stage)).await
        {
            return Ok(busy);
        }

        let lease = self.lease();
        let write = move |this: &Self, entry: &mut Entry| {
            this.check(entry, stage).unwrap_or_else(|| {
                entry.remove(this.claim.token);
                entry.holders.push(this.claim.clone());
                entry.chain = this.has_joined.then_some(this.client);
                Attempt::Granted { fence: Some(entry.fence(this.claim.token)), lease }
            })
        };
        let attempt = self.request(write).await;
        self.has_joined = false;
        Ok(match attempt {
            Attempt::Busy { wake, holder, free_in } if self.store.state().waiters_block_others => {
                Attempt::Busy { wake: wake.blocking_others(), holder, free_in }
            }
            attempt => attempt,
        })
    }

    fn join_chain(&mut self, _: Token) {
        self.has_joined = true;
    }

    fn follow(&mut self) -> Option<(u64, Lease)> {
        if self.store.state().refuses_followers {
            return None;
        }
        self.has_followed = true;
        self.place.lock().unwrap().take()
    }

    fn expect_grant(&mut self) {
        self.expects_grant = true;
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        let lease = self.lease();
        Ok(self.request(|_, _| Renewal::Extended(lease)).await)
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        let release = |this: &Self, entry: &mut Entry| {
            let kind = this.store.kind;
            let was_held = entry.is_held_by(this.claim.token);
            let before: HashSet<_> = entry.admitted(kind).map(|(waiter, _)| waiter.token).collect();
            // As on etcd, a waiter watches the one before it.
            let mut behind =
                entry.waiters.iter().skip_while(|(waiter, _)| waiter.token != this.claim.token);
            if kind.is_fifo()
                && !was_held
                && let Some((_, bell)) = behind.nth(1)
            {
                this.store.notify(bell);
            }
            entry.remove(this.claim.token);
            entry.fences.remove(&this.claim.token);
            for (_, bell) in
                entry.admitted(kind).filter(|(waiter, _)| !before.contains(&waiter.token))
            {
                this.store.notify(bell);
            }
            if entry.holders.is_empty() {
                entry.watchers.retain(|bell| bell.listeners() > 0);
                entry.watchers.iter().for_each(|bell| this.store.notify(bell));
            }
            was_held || this.has_followed
        };
        if self.request(release).await {
            return Ok(Released::Freed);
        }
        if self.store.kind.is_fifo() {
            self.store.state().abandoned.push(self.store.now());
        }
        Ok(Released::NotFound)
    }

    fn can_withdraw(&self) -> bool {
        true
    }

    async fn withdraw(&mut self, deadline: Deadline) -> Result<()> {
        self.release(deadline).await.map(drop)
    }

    async fn watch(&mut self, _: Deadline) -> Result<Watched> {
        let watch = |this: &Self, entry: &mut Entry| {
            entry.watchers.retain(|bell| !Arc::ptr_eq(bell, &this.bell));
            entry.watchers.push(Arc::clone(&this.bell));
            Watched::of(entry.holder(), this.bell.listen())
        };
        Ok(self.request(watch).await)
    }

    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }
}
