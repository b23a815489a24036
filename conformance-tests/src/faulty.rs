//! A backend wrapper that injects faults into requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::Mutex;
use lockkit_core::testing::{now, sleep};
use lockkit_core::{
    Admin, Attempt, BootInstant, Claim, ClaimOps, Contender, Core, Deadline, DistributedLock,
    Error, Key, Lease, Released, Renewal, Result, Resumption, Stage, Token,
};
use tokio::sync::Notify;

/// A fault to inject into one request.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Fault {
    /// The request runs normally.
    None,
    /// The request fails immediately without being sent.
    Refuse,
    /// The request takes effect, but its response is lost and an error is returned.
    LoseAnswer,
    /// The request is sent after this delay.
    Delay(Duration),
    /// The request takes effect immediately, but its response is delayed.
    DelayAnswer(Duration),
    /// The request hangs without being sent.
    Hang,
    /// The request takes effect, then hangs.
    HangAfter,
    /// The request fails with a non-retryable permission error.
    Deny,
    /// The request is paused until [`Faulty::unblock`] is called, then takes effect.
    Hold,
}

/// A [`Contender`] operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Op {
    /// `attempt`.
    Attempt(Stage),
    /// `renew`.
    Renew,
    /// `release`.
    Release,
    /// `linger`, which keeps a released claim in the store until `min_hold` has elapsed.
    Linger,
    /// `resume`.
    Resume,
}

/// The outcome of a logged request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The request is in flight or was cancelled.
    Open,
    /// The store granted, renewed or released the claim, or set its expiry.
    Yes,
    /// The key was busy, or the store did not have the claim.
    No,
    /// The request failed.
    Error,
}

/// An entry in the request log.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LogEntry {
    /// The claim's token.
    pub token: Token,
    /// The claim's key.
    pub key: Key,
    /// The operation.
    pub op: Op,
    /// The start time of the request.
    pub begun: BootInstant,
    /// The outcome so far.
    pub outcome: Outcome,
}

/// Wraps a backend to inject faults into its requests and log them.
///
/// Delays and logged times follow the backend's clock, so they are simulated on a
/// [`TestLock`](lockkit_core::testing::TestLock).
#[derive(Debug)]
pub struct Faulty {
    inner: Arc<dyn DistributedLock>,
    script: Arc<Script>,
}

#[derive(Debug)]
struct Script {
    core: Core,
    faults: Mutex<Faults>,
    log: Mutex<Vec<LogEntry>>,
    logged: Notify,
    resume: Notify,
    late: Mutex<Option<Duration>>,
}

#[derive(Debug, Default)]
struct Faults {
    next: VecDeque<(Op, Fault)>,
    every: Vec<(Op, Fault)>,
}

impl Faulty {
    /// Wraps `inner`, initially without faults.
    pub fn new(inner: Arc<dyn DistributedLock>) -> Arc<Self> {
        let script = Script {
            core: inner.core().clone(),
            faults: Mutex::default(),
            log: Mutex::default(),
            logged: Notify::new(),
            resume: Notify::new(),
            late: Mutex::default(),
        };
        Arc::new(Self { inner, script: Arc::new(script) })
    }

    /// Injects `fault` into the next `op` request. Repeated calls queue faults for successive
    /// requests.
    pub fn next(&self, op: Op, fault: Fault) {
        self.script.faults.lock().next.push_back((op, fault));
    }

    /// Injects `fault` into all future `op` requests. Pass [`Fault::None`] to stop.
    pub fn every(&self, op: Op, fault: Fault) {
        let mut faults = self.script.faults.lock();
        faults.every.retain(|(o, _)| *o != op);
        faults.every.push((op, fault));
    }

    /// Injects `fault` into all future requests. Pass [`Fault::None`] to stop.
    pub fn all(&self, fault: &Fault) {
        for stage in [Stage::Try, Stage::First, Stage::Wait] {
            self.every(Op::Attempt(stage), fault.clone());
        }
        for op in [Op::Renew, Op::Release, Op::Linger, Op::Resume] {
            self.every(op, fault.clone());
        }
    }

    /// Overrides [`Contender::late_effects`].
    pub fn set_late_effects(&self, late: Duration) {
        *self.script.late.lock() = Some(late);
    }

    /// Resumes all requests that [`Fault::Hold`] has paused.
    pub fn unblock(&self) {
        self.script.resume.notify_waiters();
    }

    /// Returns all requests so far.
    pub fn log(&self) -> Vec<LogEntry> {
        self.script.log.lock().clone()
    }

    /// Returns the number of `op` requests so far.
    pub fn count(&self, op: Op) -> usize {
        self.script.log.lock().iter().filter(|e| e.op == op).count()
    }

    /// Waits until the log satisfies `predicate`, which is checked whenever a request starts or
    /// ends.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn logged(&self, mut predicate: impl FnMut(&[LogEntry]) -> bool) {
        loop {
            let mut logged = std::pin::pin!(self.script.logged.notified());
            logged.as_mut().enable();
            if predicate(&self.script.log.lock()) {
                return;
            }
            logged.await;
        }
    }
}

#[async_trait]
impl DistributedLock for Faulty {
    fn core(&self) -> &Core {
        self.inner.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        let token = claim.token;
        let key = claim.key.clone();
        let inner = self.inner.contend(claim);
        let injector = Injector { token, key, script: Arc::clone(&self.script) };
        FaultyContender { inner, injector }.into_contender()
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        self.inner.admin()
    }

    async fn disconnect(&self) {
        self.inner.disconnect().await;
    }
}

#[derive(Debug)]
struct FaultyContender {
    inner: Box<dyn Contender>,
    injector: Injector,
}

/// Logs one claim's requests and injects their faults.
#[derive(Debug)]
struct Injector {
    token: Token,
    key: Key,
    script: Arc<Script>,
}

impl Script {
    fn fault(&self, op: Op) -> Fault {
        let mut faults = self.faults.lock();
        if let Some(at) = faults.next.iter().position(|(o, _)| *o == op) {
            return faults.next.remove(at).map_or(Fault::None, |(_, fault)| fault);
        }
        let every = faults.every.iter().find(|(o, _)| *o == op);
        every.map_or(Fault::None, |(_, fault)| fault.clone())
    }

    fn begin(&self, token: Token, key: Key, op: Op) -> usize {
        let at = {
            let mut log = self.log.lock();
            let begun = now(&self.core);
            log.push(LogEntry { token, key, op, begun, outcome: Outcome::Open });
            log.len() - 1
        };
        self.logged.notify_waiters();
        at
    }

    fn end(&self, at: usize, outcome: Outcome) {
        self.log.lock()[at].outcome = outcome;
        self.logged.notify_waiters();
    }

    /// Acts like a dead connection, which the backend detects after `limit` if there is one.
    async fn hang(&self, limit: Option<Duration>) -> Result<()> {
        let Some(limit) = limit else { return std::future::pending().await };
        sleep(&self.core, limit).await;
        Err(Error::unavailable("injected: the request timed out"))
    }

    /// Applies the faults that occur before the request takes effect.
    async fn before(&self, fault: &Fault, limit: Option<Duration>) -> Result<()> {
        match fault {
            Fault::Refuse => Err(Error::unavailable("injected: the request was not sent")),
            Fault::Deny => Err(Error::permission("injected: not allowed")),
            Fault::Hang => self.hang(limit).await,
            Fault::Hold => {
                self.resume.notified().await;
                Ok(())
            }
            Fault::Delay(time) => {
                sleep(&self.core, *time).await;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Applies the faults that occur after the request has taken effect.
    async fn after(&self, fault: &Fault, limit: Option<Duration>) -> Result<()> {
        match fault {
            Fault::LoseAnswer => Err(Error::unavailable("injected: the response was lost")),
            Fault::HangAfter => self.hang(limit).await,
            Fault::DelayAnswer(time) => {
                sleep(&self.core, *time).await;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Injector {
    /// Runs `real` with the next scheduled fault. `real` must do nothing until it is polled.
    async fn run<T>(
        &self,
        op: Op,
        deadline: Deadline,
        real: impl Future<Output = Result<T>>,
        succeeded: impl FnOnce(&T) -> bool,
    ) -> Result<T> {
        let at = self.script.begin(self.token, self.key.clone(), op);
        let fault = self.script.fault(op);
        // A backend probes the connection after the hedge delay, which takes a moment too. A try that
        // has only `op_timeout` has no time for that.
        let is_short = deadline.timeout() <= deadline.op_timeout();
        let limit = if op == Op::Attempt(Stage::Try) && is_short {
            None
        } else {
            Some(deadline.hedge_delay() + deadline.short_delay())
        };
        let result = async {
            self.script.before(&fault, limit).await?;
            let response = real.await?;
            self.script.after(&fault, limit).await?;
            Ok(response)
        }
        .await;
        let outcome = match &result {
            Ok(response) if succeeded(response) => Outcome::Yes,
            Ok(_) => Outcome::No,
            Err(_) => Outcome::Error,
        };
        self.script.end(at, outcome);
        result
    }
}

impl ClaimOps for FaultyContender {
    fn claim(&self) -> &Claim {
        self.inner.claim()
    }

    fn late_effects(&self) -> Duration {
        self.injector.script.late.lock().unwrap_or_else(|| self.inner.late_effects())
    }

    fn expect_grant(&mut self) {
        self.inner.expect_grant();
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let granted = |response: &Attempt| matches!(response, Attempt::Granted { .. });
        self.injector
            .run(Op::Attempt(stage), deadline, self.inner.attempt(stage, deadline), granted)
            .await
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let extended = |response: &Renewal| matches!(response, Renewal::Extended(_));
        self.injector.run(Op::Renew, deadline, self.inner.renew(deadline), extended).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let freed = |response: &Released| *response == Released::Freed;
        self.injector.run(Op::Release, deadline, self.inner.release(deadline), freed).await
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let kept = |response: &Option<Released>| *response == Some(Released::Freed);
        self.injector.run(Op::Linger, deadline, self.inner.linger(remaining, deadline), kept).await
    }

    fn take_round_trips(&mut self) -> u32 {
        self.inner.take_round_trips()
    }

    fn can_withdraw(&self) -> bool {
        self.inner.can_withdraw()
    }

    async fn withdraw(&mut self, deadline: Deadline) -> Result<()> {
        self.inner.withdraw(deadline).await
    }

    fn join_chain(&mut self, client: Token) {
        self.inner.join_chain(client);
    }

    fn follow(&mut self) -> Option<(u64, Lease)> {
        self.inner.follow()
    }

    fn stored_tokens(&self) -> Vec<Token> {
        self.inner.stored_tokens()
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let resumed = |response: &Resumption| matches!(response, Resumption::Resumed { .. });
        self.injector.run(Op::Resume, deadline, self.inner.resume(from, deadline), resumed).await
    }
}
