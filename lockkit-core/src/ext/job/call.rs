//! The steps before a job's work: read the record, lock the key, decide again, and record the attempt.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::attempt::Attempt;
use super::decision::{Decision, Occupant, Outcome, Slot, Timetable, decide};
use super::holder::{self, RenewalWatch};
use super::names::RecordNames;
use super::record::{self, NONE_STARTED, Record, now, to_time};
use super::report::{self, CallResult, JobTimes};
use super::run::JobRun;
use super::selection::Selection;
use super::writes::{Plan, Write};
use crate::api::{Administrator, Core, DistributedLock, Guard};
use crate::ext::with::ReleaseOnDrop;
use crate::types::{BootInstant, DataLoss, Error, Key, Request, Result, Wait};
use crate::util::{Backoff, read_in_order};

/// How long the holder of the key may take to record its attempt. After that, the key is merely busy.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum number of checks within that time, which gives the holder longer on a slow store.
const MIN_CHECKS: u32 = 3;

/// The first and the longest interval between checks of the holder.
const CHECK_INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The result of [`Call::begin`].
pub(super) struct Begun {
    pub(super) decision: Decision,
    pub(super) record: Record,
    /// Set if the outcome is [`Outcome::Due`].
    pub(super) run: Option<JobRun>,
}

/// When a failed request for the record is repeated. Each may take up to a TTL.
#[derive(Debug, Clone, Copy)]
enum Retry<'a> {
    /// For a request on which the outcome does not depend, or that a later step repeats.
    Never,
    /// While another caller holds the key.
    Always,
    /// While this call holds it.
    WhileHeld(&'a Guard),
}

/// The result of [`Call::acquire`].
enum Acquisition {
    Locked(Guard),
    /// The key was held, and the job no longer needs this call.
    Unneeded(Decision),
}

/// An attempt that was sent to the store beside the conclusive read.
#[derive(Debug, Clone, Copy)]
struct EarlyAttempt {
    attempt: Attempt,
    /// Whether it is stored, and is all that the start of the run has to record.
    is_sufficient: bool,
}

/// One call of `once_per` or `on_schedule`.
pub(super) struct Call<'a, L: ?Sized> {
    lock: &'a L,
    timetable: &'a dyn Timetable,
    names: RecordNames,
    request: Request,
    ttl: Duration,
    called: u64,
    /// The record as it was last read.
    record: Record,
    /// Whether this call is the first with its schedule.
    is_first: bool,
    /// Set if the schedule may only appear to be new, because the store has lost its record.
    data_loss: Option<DataLoss>,
}

impl<'a, L: DistributedLock + ?Sized> Call<'a, L> {
    /// Prepares a call for the slot that contains `called`.
    pub(super) fn new(
        lock: &'a L,
        key: &Key,
        mut request: Request,
        timetable: &'a dyn Timetable,
        called: u64,
    ) -> Result<Self> {
        request.wait.get_or_insert(Wait::Within(Duration::ZERO));
        Ok(Self {
            lock,
            timetable,
            names: timetable.names(key)?,
            ttl: lock.core().ttl_of(&request),
            request,
            called,
            record: Record::default(),
            is_first: false,
            data_loss: None,
        })
    }

    /// Locks the key and records an attempt if the job is due. Reports any other outcome.
    pub(super) async fn begin(mut self) -> Result<Begun> {
        let result = self.start_or_skip().await;
        report::check_clocks(self.core(), &self.names.key, &self.record);
        let begun = result.inspect_err(|_| self.report(CallResult::NotStarted))?;

        if begun.run.is_none() {
            self.report(CallResult::Skipped(begun.decision.outcome));
        }
        if begun.decision.slot.zones_differ {
            report::zones_differ(self.core(), &self.names.key);
        }
        Ok(begun)
    }

    async fn start_or_skip(&mut self) -> Result<Begun> {
        if let Some(decision) = self.decide_without_lock().await? {
            return self.skip(decision).await;
        }
        let guard = match self.acquire().await? {
            Acquisition::Locked(guard) => guard,
            Acquisition::Unneeded(decision) => return self.skip(decision).await,
        };

        let (decision, early) = self.read_while_held(&guard).await?;
        if decision.outcome == Outcome::Due {
            return self.start(guard, decision, early).await;
        }
        // A failed release is retried in the background.
        let _ = guard.release().await;
        self.skip(decision).await
    }

    /// Returns the decision if the record alone shows that the job needs no run. Such a caller must not
    /// lock the key, or others would find the job running. A slow store gets only `op_timeout`.
    async fn decide_without_lock(&mut self) -> Result<Option<Decision>> {
        let read_once = async {
            self.record = Record::read(self.lock, &self.names).await?;
            self.decide(Retry::Never, None).await
        };
        let decision = match read_once.await {
            // The acquire retries an unavailable store until its timeout.
            Err(Error::Unavailable(_)) => return Ok(None),
            decision => decision?,
        };

        match decision.outcome {
            Outcome::Due => Ok(None),
            // A run that started in time may still hold the key, but there is nothing to wait for.
            Outcome::TooLate if decision.slot.may_have_started => {
                self.request.wait = Some(Wait::Within(Duration::ZERO));
                Ok(None)
            }
            _ => Ok(Some(decision)),
        }
    }

    /// Only this read is conclusive, because a run records its end before its release.
    ///
    /// A routine start needs one write, which is sent beside the read. It has an effect only if no other run
    /// has started since the earlier read.
    async fn read_while_held(&mut self, guard: &Guard) -> Result<(Decision, Option<EarlyAttempt>)> {
        let held = Retry::WhileHeld(guard);
        let earlier = self.record;
        let now = now(self.core());
        let expected = decide(&self.names.key, self.timetable, &earlier, None, self.called, now);
        let last = match expected {
            Ok(Decision { outcome: Outcome::Due, slot, .. }) => {
                self.plan().only_replaced_attempt(&slot)
            }
            _ => None,
        };
        let Some(last) = last else { return Ok((self.read(held, None).await?, None)) };

        let attempt = Attempt::after(Some(last), now, guard.token());
        let name = self.names.attempt.clone();
        let admin = Administrator::new(self.lock);
        let write = admin.raise_watermark_from(&name, last.encode(), attempt.encode());
        // The write goes first, because it needs the connection that the grant has just proved to work.
        let (written, decision) = tokio::join!(biased; write, self.read(held, None));
        let decision = decision?;

        if self.record.attempt == Some(attempt) {
            self.record.attempt = Some(last);
        }
        let is_sufficient = matches!(written, Ok(true))
            && self.record == earlier
            && attempt.start >= decision.slot.opens;
        Ok((decision, Some(EarlyAttempt { attempt, is_sufficient })))
    }

    /// Reads the record and decides about it.
    async fn read(&mut self, retry: Retry<'_>, holder: Option<Occupant>) -> Result<Decision> {
        self.record = match Record::read(self.lock, &self.names).await {
            Err(error) if error.is_retryable() => self.read_with_retries(retry).await?,
            record => record?,
        };
        self.decide(retry, holder).await
    }

    /// Retries each watermark on its own. A backend may need a request for each, and on an unreliable
    /// store, a read that starts over after every failure might never finish.
    async fn read_with_retries(&self, retry: Retry<'_>) -> Result<Record> {
        let names = Record::watermarks(&self.names);
        let read = |name| self.retry(retry, move |admin| admin.watermark(Key::as_str(name)));
        let values = read_in_order(&names, read).await?;
        Ok(Record::take(&self.names, &mut values.into_iter()))
    }

    /// Also records the first use of a schedule, even if the job does not run. Otherwise the next
    /// occurrence could be skipped as the first of a new schedule.
    async fn decide(&mut self, retry: Retry<'_>, holder: Option<Occupant>) -> Result<Decision> {
        if self.record.origin == 0
            && let Some(started) = &self.names.started
        {
            let slot = self.timetable.slot(&self.record, self.called, self.called)?;
            // This precedes the writes, after which no call would notice the missing record.
            self.data_loss = self.find_data_loss(retry, &slot).await?;
            self.is_first = true;
            let origin = Write::new(&self.names.origin, slot.origin);
            self.write(retry, &[Write::new(started, NONE_STARTED), origin]).await?;
            self.record.origin = slot.origin;
        }
        decide(&self.names.key, self.timetable, &self.record, holder, self.called, now(self.core()))
    }

    /// If a new schedule would skip `slot`, returns an event since then that can have deleted its origin.
    async fn find_data_loss(&self, retry: Retry<'_>, slot: &Slot) -> Result<Option<DataLoss>> {
        if slot.is_done || !slot.is_before_origin {
            return Ok(None);
        }

        let loss = self.retry(retry, |admin| admin.possible_data_loss(&self.names.origin)).await?;
        let occurrence_age = Duration::from_millis(now(self.core()).saturating_sub(slot.at));
        Ok(loss.filter(|loss| loss.age <= occurrence_age))
    }

    /// Acquires the key, or returns why that is no longer needed.
    async fn acquire(&mut self) -> Result<Acquisition> {
        let scheduler = self.lock.core().scheduler();
        let mut request = Request { is_job: true, ..self.request.clone() };
        let mut backoff = Backoff::exponential(CHECK_INTERVAL.0, CHECK_INTERVAL.1);
        let mut unexplained: Option<(BootInstant, u32)> = None;
        let mut watch = None;
        loop {
            let acquire = || self.lock.acquire_with(request.clone());
            let busy = match self.core().outlast_grace_periods(acquire).await {
                Err(error) if error.is_busy() => error,
                acquired => return acquired.map(Acquisition::Locked),
            };

            let observe =
                |admin| holder::observe(self.lock, admin, &self.names.key, request.outlasts_close);
            let sent = scheduler.now();
            let holder = self.retry(Retry::Always, observe).await?;
            let received = scheduler.now();
            let occupant = holder.as_ref().map(|holder| holder.occupant);
            let decision = self.read(Retry::Always, occupant).await?;

            match (decision.outcome, holder) {
                // The holder has recorded no attempt, but may be about to.
                (Outcome::Due, _) => {
                    let (since, checks) = unexplained.get_or_insert((received, 0));
                    *checks += 1;
                    if *checks >= MIN_CHECKS && scheduler.now() >= *since + START_TIMEOUT {
                        self.record_skip(&decision).await;
                        return Err(busy);
                    }
                }
                (Outcome::RunningElsewhere, Some(holder)) if self.request.awaits_sign_of_life => {
                    let watch =
                        watch.get_or_insert_with(|| RenewalWatch::new(&holder, received, self.ttl));
                    if watch.shows_life(&holder, sent) {
                        return Ok(Acquisition::Unneeded(decision));
                    }
                    unexplained = None;
                }
                _ => return Ok(Acquisition::Unneeded(decision)),
            }

            scheduler.sleep_until(scheduler.now() + backoff.next_delay()).await;
            // Unlike a short timeout, a try gives a slow store the time to respond.
            request = request.timeout(Duration::ZERO);
        }
    }

    /// Records the start of a run.
    async fn start(
        &mut self,
        guard: Guard,
        decision: Decision,
        early: Option<EarlyAttempt>,
    ) -> Result<Begun> {
        let slot = &decision.slot;
        let attempt = match early {
            Some(EarlyAttempt { attempt, is_sufficient: true }) => attempt,
            _ => {
                // An early attempt may be stored although its request has failed, so this one is not lower.
                let early_start = early.map_or(0, |early| early.attempt.start);
                let start = decision.now.max(slot.at).max(early_start);
                let attempt = Attempt::after(self.record.attempt, start, guard.token());
                let writes = self.plan().start(slot, attempt, self.new_selection());
                self.write(Retry::WhileHeld(&guard), &writes).await?;
                attempt
            }
        };
        self.record.origin = slot.origin;

        if let Some((first, count)) = self.timetable.missed(&self.record, slot) {
            report::skipped(self.core(), &self.names.key, first, count);
        }
        guard.ensure_held()?;
        let run = JobRun {
            guard: ReleaseOnDrop(Arc::new(guard)),
            core: self.core().clone(),
            names: self.names.clone(),
            attempt,
            started: self.core().scheduler().now(),
            ttl: self.ttl,
            after_success: JobTimes { last_success: slot.at, next_due: Some(slot.next) },
            after_failure: JobTimes::of(self.timetable, &self.record),
            is_reported: AtomicBool::new(false),
        };
        Ok(Begun { decision, record: self.record, run: Some(run) })
    }

    fn plan(&self) -> Plan<'_> {
        let Self { names, timetable, record, is_first, .. } = self;
        Plan { names, timetable: *timetable, record, is_first: *is_first }
    }

    /// Returns the timetable of this call if it must be recorded, and warns if several keep replacing each
    /// other.
    fn new_selection(&self) -> Option<Selection> {
        let selection = self.plan().selection(now(self.core()))?;
        if selection.alternates() {
            report::schedules_alternate(self.core(), &self.names.key);
        }
        Some(selection)
    }

    /// Ends the call without a run. It fails if the schedule may only appear to be new.
    async fn skip(&self, decision: Decision) -> Result<Begun> {
        self.record_skip(&decision).await;
        if decision.outcome == Outcome::FirstSeen
            && let Some(loss) = &self.data_loss
        {
            return Err(lost_record_error(&self.names.key, decision.slot.at, loss));
        }
        Ok(Begun { decision, record: self.record, run: None })
    }

    /// Records and reports what a call has found. Its outcome does not depend on these writes, and the
    /// next call repeats any that fail.
    async fn record_skip(&self, decision: &Decision) {
        let slot = &decision.slot;
        let _ = self.write(Retry::Never, &self.plan().select(self.new_selection())).await;
        if decision.outcome == Outcome::FirstSeen && self.is_first {
            report::skipped(self.core(), &self.names.key, slot.at, 1);
        }
        if decision.outcome == Outcome::TooLate
            && self.record.handled.is_none_or(|last| (last.at, last.is_too_late) < (slot.at, true))
        {
            let (first, missed) = self.timetable.missed(&self.record, slot).unwrap_or((slot.at, 0));
            let _ = self.write(Retry::Never, self.plan().handle(slot.at, true).as_slice()).await;
            report::skipped(self.core(), &self.names.key, first, missed + 1);
        }
    }

    fn report(&self, result: CallResult) {
        let times = JobTimes::of(self.timetable, &self.record);
        report::outcome(self.core(), &self.names.key, result, times);
    }

    /// Sends `writes` in one request, or else one by one. On an unreliable store, only the latter is certain
    /// to make progress.
    async fn write(&self, retry: Retry<'_>, writes: &[Write]) -> Result<()> {
        let raises: Vec<_> = writes.iter().map(|write| (write.name.clone(), write.value)).collect();
        if raises.len() > 1 && Administrator::new(self.lock).raise_watermarks(&raises).await.is_ok()
        {
            return Ok(());
        }
        for Write { name, value, is_required } in writes {
            let raise = |admin| Administrator::raise_watermark(admin, name, *value);
            if *is_required {
                self.retry(retry, raise).await?;
            } else {
                let _ = self.retry(Retry::Never, raise).await;
            }
        }
        Ok(())
    }

    async fn retry<T, F>(
        &self,
        retry: Retry<'_>,
        request: impl Fn(Administrator<'a>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let is_transient = |error: &Error| match retry {
            Retry::Never => false,
            Retry::Always => error.is_retryable(),
            Retry::WhileHeld(guard) => error.is_retryable() && guard.is_held(),
        };
        record::retry(self.lock, self.ttl, is_transient, request).await
    }

    fn core(&self) -> &'a Core {
        self.lock.core()
    }
}

/// This is not a retryable error, because the next call skips the occurrence without one.
fn lost_record_error(key: &Key, occurrence: u64, loss: &DataLoss) -> Error {
    let key = key.redacted();
    let occurrence = humantime::format_rfc3339_seconds(to_time(occurrence));
    Error::configuration(format!(
        "the job `{key}` may have missed its run at {occurrence}: its schedule has no record, and the \
         store can have lost one since then, because {}; later calls skip that run, so make it up by \
         hand unless it has succeeded or the schedule is new",
        loss.cause
    ))
}
