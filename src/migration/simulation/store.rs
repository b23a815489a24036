//! A model store for one key, behind a network that delays, loses and reorders requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{
    Admin, AdminOps, Attempt, BootInstant, Capabilities, Claim, ClaimOps, Consistency, Contender,
    Core, Deadline, DistributedLock, Error, FenceOffset, Fencing, Key, Lease, LeaseKind, Memory,
    Released, Renewal, Result, Settings, Stage, Token, Wake,
};
use tokio::time::{Instant, sleep};

pub(super) const TTL: Duration = Duration::from_secs(3);
pub(super) const OP_TIMEOUT: Duration = Duration::from_millis(500);

/// The simulated clock and the random choices of one schedule.
#[derive(Debug, Clone)]
pub(super) struct World {
    start: Instant,
    rng: Arc<Mutex<fastrand::Rng>>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self { start: Instant::now(), rng: Arc::new(Mutex::new(fastrand::Rng::with_seed(seed))) }
    }

    pub(super) fn now(&self) -> BootInstant {
        BootInstant::from_nanos(0) + self.start.elapsed()
    }

    pub(super) fn percent(&self, chance: u32) -> bool {
        self.rng.lock().u32(..100) < chance
    }

    pub(super) async fn sleep_up_to(&self, limit: Duration) {
        let fraction = self.rng.lock().f64();
        sleep(limit.mul_f64(fraction)).await;
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The claim token, fencing token and expiry of the holder.
    pub(super) holder: Option<(Token, u64, BootInstant)>,
    queue: VecDeque<(Token, BootInstant)>,
    pub(super) last_fence: u64,
    pub(super) watermark: u64,
}

#[derive(Debug, Clone)]
pub(super) struct Store {
    world: World,
    fair: bool,
    pub(super) state: Arc<Mutex<State>>,
}

impl Store {
    pub(super) fn new(world: &World) -> Self {
        // Real stores count either revisions or microseconds.
        let last_fence = if world.percent(50) { 14 } else { 1_800_000_000_000_000 };
        let state = Arc::new(Mutex::new(State { last_fence, ..State::default() }));
        Self { world: world.clone(), fair: world.percent(50), state }
    }

    pub(super) fn client(&self, fence_offset: FenceOffset) -> Arc<dyn DistributedLock> {
        let mut capabilities = Capabilities::new("model", Consistency::Cp(""), LeaseKind::Expires);
        capabilities.fencing = Fencing::Strict;
        capabilities.fair = self.fair;
        let mut settings = Settings::default();
        settings.fence_offset = fence_offset;
        Arc::new(Client(Core::new(capabilities, settings), self.clone()))
    }

    async fn request<T>(
        &self,
        operation: impl FnOnce(&mut State, BootInstant) -> T + Send + 'static,
    ) -> Result<T> {
        let store = self.clone();
        let world = &self.world;
        let execute = move || {
            let mut state = store.state.lock();
            let now = store.world.now();
            state.holder.take_if(|(_, _, expires)| *expires <= now);
            state.queue.retain(|(_, expires)| *expires > now);
            operation(&mut state, now)
        };
        world.sleep_up_to(Duration::from_millis(10)).await;
        if world.percent(4) {
            // The request fails, and reaches the store late or never.
            let world = world.clone();
            tokio::spawn(async move {
                world.sleep_up_to(if world.percent(50) { OP_TIMEOUT / 5 } else { TTL * 2 }).await;
                if world.percent(70) {
                    execute();
                }
            });
            return Err(Error::unavailable("lost"));
        }
        let response = execute();
        // The process may be paused before it handles the response.
        world.sleep_up_to(if world.percent(1) { TTL * 2 } else { Duration::from_millis(10) }).await;
        Ok(response)
    }
}

#[derive(Debug)]
struct Client(Core, Store);

impl DistributedLock for Client {
    fn core(&self) -> &Core {
        &self.0
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        ModelContender(self.1.clone(), claim).into_contender()
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        // The calls of an in-memory client run in the caller's task, and therefore in simulated time.
        Some(Arc::new(self.1.clone()).into_admin(Memory::new().core()))
    }
}

impl AdminOps for Store {
    async fn ping(&self, _: Deadline) -> Result<()> {
        Ok(())
    }

    async fn watermark(&self, _: &Key, _: Deadline) -> Result<u64> {
        self.request(|state, _| state.watermark).await
    }

    async fn raise_watermark(&self, _: &Key, value: u64, _: Deadline) -> Result<()> {
        self.request(move |state, _| state.watermark = state.watermark.max(value)).await
    }
}

#[derive(Debug)]
struct ModelContender(Store, Claim);

impl ClaimOps for ModelContender {
    fn claim(&self) -> &Claim {
        &self.1
    }

    async fn attempt(&mut self, stage: Stage, _: Deadline) -> Result<Attempt> {
        let token = self.1.token;
        let lease = Lease::new(self.0.world.now(), TTL);
        let queues = self.0.fair && stage != Stage::Try;
        let attempt = move |state: &mut State, now| {
            let is_next = state.queue.front().is_none_or(|(first, _)| *first == token);
            if state.holder.is_none() && is_next {
                state.queue.pop_front();
                state.last_fence += 1;
                state.holder = Some((token, state.last_fence, now));
            }
            if let Some((_, fence, expires)) = state.holder.as_mut().filter(|held| held.0 == token)
            {
                *expires = now + TTL;
                return Attempt::Granted { fence: Some(*fence), lease };
            }
            match state.queue.iter_mut().find(|(waiter, _)| *waiter == token) {
                Some((_, expires)) => *expires = now + TTL,
                None => state.queue.extend(queues.then_some((token, now + TTL))),
            }
            Attempt::Busy { wake: Wake::never(), holder: None, free_in: None }
        };
        self.0.request(attempt).await
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        let token = self.1.token;
        let lease = Lease::new(self.0.world.now(), TTL);
        let renew = move |state: &mut State, now| match &mut state.holder {
            Some((holder, _, expires)) if *holder == token => {
                *expires = now + TTL;
                Renewal::Extended(lease)
            }
            _ => Renewal::Gone,
        };
        self.0.request(renew).await
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        let token = self.1.token;
        let release = move |state: &mut State, _| {
            state.queue.retain(|(waiter, _)| *waiter != token);
            let held = state.holder.take_if(|(holder, ..)| *holder == token);
            held.map_or(Released::NotFound, |_| Released::Freed)
        };
        self.0.request(release).await
    }
}
