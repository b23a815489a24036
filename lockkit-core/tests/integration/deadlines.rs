//! The deadline that each operation of a backend receives.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use lockkit_core::Priority::{Acquire, Poll, Release};
use lockkit_core::{
    Admin, AdminOps, Attempt, Claim, ClaimOps, Contender, Core, Deadline, DistributedLock, Error,
    Key, LockExt, Memory, Mode, Priority, Released, Renewal, Result, Resumption, Stage, Token,
    Watched, Which,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const OP_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports the priority of each operation, and then fails it.
#[derive(Debug)]
struct Reporter {
    claim: Claim,
    priorities: Sender<Priority>,
}

impl Reporter {
    fn new(priorities: Sender<Priority>) -> Self {
        let claim = Claim::new(Key::new("k").unwrap(), Mode::Exclusive, Duration::from_secs(30));
        Self { claim, priorities }
    }

    fn report<T>(&self, deadline: Deadline) -> Result<T> {
        assert_eq!(deadline.remaining(), TIMEOUT);
        assert_eq!(deadline.hedge_delay(), OP_TIMEOUT);
        self.priorities.send(deadline.priority()).unwrap();
        Err(Error::unavailable("there is no store"))
    }
}

impl ClaimOps for Reporter {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, _: Stage, deadline: Deadline) -> Result<Attempt> {
        self.report(deadline)
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.report(deadline)
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        self.report(deadline)
    }

    async fn linger(&mut self, _: Duration, deadline: Deadline) -> Result<Option<Released>> {
        self.report(deadline)
    }

    async fn resume(&mut self, _: &[Token], deadline: Deadline) -> Result<Resumption> {
        self.report(deadline)
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        self.report(deadline)
    }
}

impl AdminOps for Reporter {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        self.report(deadline)
    }

    async fn force_release(&self, _: &Key, _: Which, deadline: Deadline) -> Result<bool> {
        self.report(deadline)
    }

    async fn remove_watermark(&self, _: &Key, deadline: Deadline) -> Result<bool> {
        self.report(deadline)
    }
}

#[derive(Debug)]
struct Client {
    core: Core,
    admin: Arc<Reporter>,
}

impl DistributedLock for Client {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, _: Claim) -> Box<dyn Contender> {
        unreachable!("no key is acquired")
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.admin).into_admin(&self.core))
    }
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_a_holder_come_before_acquires() {
    let (sender, priorities) = channel();
    let mut contender = Reporter::new(sender).into_contender();

    contender.renew(Deadline::after(TIMEOUT)).await.unwrap_err();
    contender.release(Deadline::after(TIMEOUT)).await.unwrap_err();
    contender.linger(Duration::from_secs(1), Deadline::after(TIMEOUT)).await.unwrap_err();
    contender.resume(&[], Deadline::after(TIMEOUT)).await.unwrap_err();
    contender.attempt(Stage::First, Deadline::after(TIMEOUT)).await.unwrap_err();
    contender.watch(Deadline::after(TIMEOUT)).await.unwrap_err();

    let priorities: Vec<_> = priorities.try_iter().collect();
    assert_eq!(priorities, [Priority::Renewal, Release, Release, Release, Acquire, Poll]);
}

#[tokio::test(start_paused = true)]
async fn administrative_writes_come_before_reads() {
    let (sender, priorities) = channel();
    let client =
        Client { core: Memory::new().core().clone(), admin: Arc::new(Reporter::new(sender)) };
    let administer = || client.administer().until(Deadline::after(TIMEOUT));

    administer().force_release("k", Which::Whoever).await.unwrap_err();
    administer().remove_watermark("k").await.unwrap_err();
    administer().ping().await.unwrap_err();

    assert_eq!(priorities.try_iter().collect::<Vec<_>>(), [Release, Release, Acquire]);
}
