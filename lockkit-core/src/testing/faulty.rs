//! A backend wrapper that injects faults into requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Notify;

use crate::api::{Core, DistributedLock};
use crate::backend::{Admin, Attempt, Claim, Contender, Deadline, Renewal, Resumption};
use crate::runtime::Scheduler;
use crate::types::{
    BootInstant, Cursor, Error, Holder, Key, Member, Page, Released, Result, Server, Stage, Token,
    Which,
};
use crate::util::Mutex;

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
/// [`TestLock`](super::TestLock).
#[derive(Debug)]
pub struct Faulty {
    inner: Arc<dyn DistributedLock>,
    script: Arc<Script>,
}

#[derive(Debug, Default)]
struct Script {
    scheduler: Scheduler,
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
        let script = Script { scheduler: inner.core().scheduler().clone(), ..Script::default() };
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
        let op_timeout = claim.op_timeout;
        let inner = self.inner.contend(claim);
        let injector = Injector { token, key, op_timeout, script: Arc::clone(&self.script) };
        Box::new(FaultyContender { inner, injector })
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        self.inner.admin()
    }

    async fn ping(&self) -> Result<()> {
        self.inner.ping().await
    }

    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        self.inner.inspect(key).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        self.inner.list(prefix, from).await
    }

    async fn servers(&self) -> Result<Vec<Server>> {
        self.inner.servers().await
    }

    async fn members(&self) -> Result<Vec<Member>> {
        self.inner.members().await
    }

    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        self.inner.force_release(key, which).await
    }

    async fn watermark(&self, name: &Key) -> Result<u64> {
        self.inner.watermark(name).await
    }

    async fn watermarks(&self, names: &[Key]) -> Result<Vec<u64>> {
        self.inner.watermarks(names).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        self.inner.raise_watermark(name, value).await
    }

    async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        self.inner.remove_watermark(name).await
    }

    async fn list_watermarks(&self, prefix: &str) -> Result<Vec<Key>> {
        self.inner.list_watermarks(prefix).await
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
    op_timeout: Duration,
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
            let begun = self.scheduler.now();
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
        self.scheduler.sleep_until(self.scheduler.now() + limit).await;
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
                self.scheduler.sleep_until(self.scheduler.now() + *time).await;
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
                self.scheduler.sleep_until(self.scheduler.now() + *time).await;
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
        timeout: Duration,
        real: impl Future<Output = Result<T>>,
        succeeded: impl FnOnce(&T) -> bool,
    ) -> Result<T> {
        let at = self.script.begin(self.token, self.key.clone(), op);
        let fault = self.script.fault(op);
        let deadline = Deadline::new(timeout, self.op_timeout);
        let limit = match op {
            Op::Attempt(Stage::Try) => None,
            // The probe takes a moment too.
            _ => Some(deadline.hedge_delay() + deadline.short_delay()),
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

#[async_trait]
impl Contender for FaultyContender {
    fn late_effects(&self) -> Duration {
        self.injector.script.late.lock().unwrap_or_else(|| self.inner.late_effects())
    }

    fn expect_grant(&mut self) {
        self.inner.expect_grant();
    }

    async fn attempt(&mut self, stage: Stage, timeout: Duration) -> Result<Attempt> {
        let granted = |response: &Attempt| matches!(response, Attempt::Granted { .. });
        self.injector
            .run(Op::Attempt(stage), timeout, self.inner.attempt(stage, timeout), granted)
            .await
    }

    async fn renew(&mut self, timeout: Duration) -> Result<Renewal> {
        let extended = |response: &Renewal| matches!(response, Renewal::Extended(_));
        self.injector.run(Op::Renew, timeout, self.inner.renew(timeout), extended).await
    }

    async fn release(&mut self, timeout: Duration) -> Result<Released> {
        let freed = |response: &Released| *response == Released::Freed;
        self.injector.run(Op::Release, timeout, self.inner.release(timeout), freed).await
    }

    async fn linger(&mut self, remaining: Duration, timeout: Duration) -> Result<Option<Released>> {
        let kept = |response: &Option<Released>| *response == Some(Released::Freed);
        self.injector.run(Op::Linger, timeout, self.inner.linger(remaining, timeout), kept).await
    }

    fn stored_tokens(&self) -> Vec<Token> {
        self.inner.stored_tokens()
    }

    async fn resume(&mut self, from: &[Token], timeout: Duration) -> Result<Resumption> {
        let resumed = |response: &Resumption| matches!(response, Resumption::Resumed { .. });
        self.injector.run(Op::Resume, timeout, self.inner.resume(from, timeout), resumed).await
    }
}
