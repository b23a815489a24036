//! One instance of the application, and the checks on its grants.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{
    Attempt, BootInstant, Claim, Deadline, DistributedLock, Key, Mode, Renewal, Stage, Token,
};

use super::store::{OP_TIMEOUT, TTL, World};

#[derive(Debug, Default)]
pub(super) struct History {
    /// The claim that considers the lock held, and its deadline.
    holder: Option<(Token, BootInstant)>,
    last_fence: u64,
    pub(super) grants: u64,
    pub(super) violation: Option<String>,
}

impl History {
    fn grant(&mut self, token: Token, fence: u64, now: BootInstant, deadline: BootInstant) {
        let overlaps = self.holder.is_some_and(|(_, deadline)| now < deadline);
        let last = self.last_fence;
        let violation = match overlaps {
            true => Some("two holders".to_owned()),
            false => {
                (fence <= last).then(|| format!("the fencing token went from {last} to {fence}"))
            }
        };
        self.violation = self.violation.take().or(violation);
        self.holder = Some((token, deadline));
        self.last_fence = fence;
        self.grants += 1;
    }
}

/// Acquires, renews and releases in a loop. It calls the contender as the engine does, but in
/// simulated time.
pub(super) async fn run(
    lock: Arc<dyn DistributedLock>,
    world: World,
    history: Arc<Mutex<History>>,
) {
    let offset = lock.core().settings().fence_offset;
    loop {
        let claim = Claim::new(Key::new("stock").unwrap(), Mode::Exclusive, TTL);
        let token = claim.token;
        let mut contender = lock.contend(claim);
        let stage = if world.percent(25) { Stage::Try } else { Stage::Wait };
        // A waiter that never gives up turns a deadlock into a lack of progress.
        let grant = loop {
            match contender.attempt(stage, Deadline::after(OP_TIMEOUT)).await {
                Ok(Attempt::Granted { fence, lease }) if world.now() < lease.deadline() => {
                    break Some((offset.apply(fence.unwrap()).unwrap(), lease.deadline()));
                }
                Ok(Attempt::Busy { .. }) if stage == Stage::Try => break None,
                Err(error) => assert!(error.is_retryable(), "{error}"),
                Ok(_) => {}
            }
            world.sleep_up_to(Duration::from_millis(200)).await;
        };
        if let Some((fence, mut deadline)) = grant {
            history.lock().grant(token, fence, world.now(), deadline);
            while world.percent(30) {
                world.sleep_up_to(TTL / 3).await;
                match contender.renew(Deadline::after(OP_TIMEOUT)).await {
                    _ if world.now() >= deadline => break,
                    Ok(Renewal::Extended(lease)) => deadline = lease.deadline(),
                    Ok(Renewal::Gone) => panic!("the store lost a claim before its deadline"),
                    Err(_) => {}
                }
                history.lock().holder = Some((token, deadline));
            }
            world.sleep_up_to(Duration::from_millis(100)).await;
            history.lock().holder.take_if(|(holder, _)| *holder == token);
        }
        while contender.release(Deadline::after(OP_TIMEOUT)).await.is_err() {}
        world.sleep_up_to(Duration::from_millis(200)).await;
    }
}
