//! What the record of a job shows to an operator.
//!
//! A running attempt of a connection-held SQL lock cannot be told from another holder. After an attempt has
//! crashed, any exclusive holder is therefore mistaken for it. With MySQL's `advisory`, that includes the
//! brief lock of `lockkit jobs`.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::attempt::{Attempt, Ending, Progress};
use super::call::START_TIMEOUT;
use super::decision::Timetable;
use super::holder::{self, Occupancy};
use super::names::RecordNames;
use super::period::Period;
use super::record::{NONE_STARTED, Record, now, to_time};
use super::report;
use crate::LockExt;
use crate::api::{Core, DistributedLock};
use crate::types::{Key, Result};
use crate::util::redact;

/// How often a record that keeps changing is read.
const MAX_READS: u32 = 3;

/// A job, as [`jobs`](crate::LockExt::jobs) lists it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The job's key.
    pub key: Key,
    /// How its last attempt has ended.
    pub state: JobState,
    /// The expression and time zone of its latest call, if that had a schedule.
    pub schedule: Option<String>,
    /// The period of its latest call, if that had one.
    pub period: Option<Duration>,
    /// The result of [`last_success`](crate::LockExt::last_success).
    pub last_success: Option<SystemTime>,
    /// When the last attempt started, if it was recorded.
    pub started_at: Option<SystemTime>,
    /// How long it took, in whole seconds and to within 1 %, if its end was recorded.
    pub duration: Option<Duration>,
    /// Its exit code, if it failed under `lockkit run`.
    pub exit_code: Option<u8>,
    /// The [label](crate::Request::label) of its lock, while it is running.
    pub label: Option<String>,
    /// Why this client cannot determine whether the last attempt is running or has crashed. The state
    /// is then [`JobState::Unknown`], and `next_due` assumes that the attempt is running.
    pub holder_error: Option<String>,
    /// The oldest occurrence or period that has not succeeded, unless its first attempt is running.
    /// The job is overdue if this is in the past. `None` if the period or schedule is unknown.
    pub next_due: Option<SystemTime>,
    /// The occurrence or period that `next_due` omits because its first attempt is running.
    pub(super) in_progress: Option<SystemTime>,
}

impl fmt::Debug for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobStatus")
            .field("key", &self.key)
            .field("state", &self.state)
            .field("schedule", &self.schedule)
            .field("period", &self.period)
            .field("last_success", &self.last_success)
            .field("started_at", &self.started_at)
            .field("duration", &self.duration)
            .field("exit_code", &self.exit_code)
            .field("label", &self.label.as_deref().map(redact))
            .field("holder_error", &self.holder_error)
            .field("next_due", &self.next_due)
            .field("in_progress", &self.in_progress)
            .finish()
    }
}

impl JobStatus {
    /// Like [`next_due`](Self::next_due), for a monitor that tolerates a delay of `grace`.
    ///
    /// It also counts an occurrence whose first attempt started more than `grace` late (at least
    /// five seconds). A job that the monitor has found overdue thus stays so until it succeeds.
    pub fn next_due_with_grace(&self, grace: Duration) -> Option<SystemTime> {
        let (Some(due), Some(start)) = (self.in_progress, self.started_at) else {
            return self.next_due;
        };
        let delay = start.duration_since(due).unwrap_or_default();
        if delay > grace.max(START_TIMEOUT) { Some(due) } else { self.next_due }
    }
}

/// How the last attempt of a [job](JobStatus) has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// The job has a schedule, but no attempt yet.
    New,
    /// The attempt holds the key. After a crash, that lasts until its lease expires.
    Running,
    /// The attempt succeeded.
    Succeeded,
    /// The work failed, or its lock was lost.
    Failed,
    /// The attempt recorded no end: its process was killed, or the work panicked or was dropped.
    Crashed,
    /// The attempt has recorded no end, and this client [cannot see its holder](JobStatus::holder_error).
    /// Or the store has neither the attempt nor its success.
    Unknown,
}

/// Reads the status of a job. `schedule` is the one that `names` are for, if any.
pub(super) async fn read<L: DistributedLock + ?Sized>(
    lock: &L,
    names: &RecordNames,
    schedule: Option<&dyn Timetable>,
) -> Result<(JobStatus, Record)> {
    let mut reads = 0;
    loop {
        let record = Record::read(lock, names).await?;
        let holder = if record.has_open_attempt() {
            holder::occupancy(lock, &names.key).await?
        } else {
            Occupancy::Vacant
        };
        let later = [&names.retry, &names.attempt, &names.success].map(Key::clone);
        let later = lock.administer().watermarks(&later).await?;
        let [last_retry, attempt, success] = later.try_into().unwrap_or_default();
        // A run that has ended in the meantime would appear to have crashed.
        let is_current = record.attempt == Attempt::decode(attempt) && record.success == success;
        reads += 1;
        if is_current || reads == MAX_READS {
            let status = describe(lock.core(), &names.key, &record, holder, last_retry, schedule);
            return Ok((status, record));
        }
    }
}

/// The status of a job whose `record` has no [open attempt](Record::has_open_attempt).
pub(super) fn of_idle_job(
    core: &Core,
    key: &Key,
    record: &Record,
    schedule: Option<&dyn Timetable>,
) -> JobStatus {
    describe(core, key, record, Occupancy::Vacant, 0, schedule)
}

/// Also warns about a record that is in the future.
fn describe(
    core: &Core,
    key: &Key,
    record: &Record,
    holder: Occupancy,
    last_retry: u64,
    schedule: Option<&dyn Timetable>,
) -> JobStatus {
    report::check_record_time(core, key, record);
    let period = record.selection.and_then(|selection| selection.timetable.period());
    let mut status = JobStatus {
        key: key.clone(),
        state: state_without_attempt(record, period.is_some()),
        schedule: None,
        period,
        last_success: record.last_success(),
        started_at: None,
        duration: None,
        exit_code: None,
        label: None,
        holder_error: None,
        next_due: None,
        in_progress: None,
    };
    let mut first_attempt = None;
    if let Some(attempt) = record.attempt {
        let start_if_first = (attempt.start != last_retry).then_some(attempt.start);
        status.started_at = Some(to_time(attempt.start));
        match (attempt.progress, holder) {
            (Progress::Ended(Ending::Succeeded, duration), _) => {
                status.state = JobState::Succeeded;
                status.duration = Some(duration);
            }
            (Progress::Started(_), Occupancy::Held(holder)) if holder.occupant.runs(attempt) => {
                status.state = JobState::Running;
                status.label = holder.label;
                first_attempt = start_if_first;
            }
            // Its success was recorded, but not its end.
            _ if is_settled(attempt, record, period.is_some()) => {
                status.state = JobState::Succeeded;
                status.started_at = None;
            }
            (Progress::Ended(Ending::Failed(exit_code), duration), _) => {
                status.state = JobState::Failed;
                status.duration = Some(duration);
                status.exit_code = exit_code;
            }
            (Progress::Started(_), Occupancy::Unknown { cause }) => {
                status.state = JobState::Unknown;
                status.holder_error = Some(cause);
                first_attempt = start_if_first;
            }
            (Progress::Started(_), _) => status.state = JobState::Crashed,
        }
    }
    let period = period.and_then(|period| Period::new(period).ok());
    let timetable = schedule.or(period.as_ref().map(|period| period as &dyn Timetable));
    let Some(timetable) = timetable else { return status };
    let Some(due) = oldest_due(timetable, record, now(core)) else { return status };
    status.next_due = Some(to_time(due));
    // Earlier slots stay due during a run, or a job that keeps crashing would never be overdue.
    if let Some(start) = first_attempt
        && let Ok(running) = timetable.slot(record, start, start)
        && running.implausible.is_none()
        && due >= running.opens
    {
        status.in_progress = status.next_due;
        status.next_due = Some(to_time(running.next.max(due)));
    }
    status
}

/// Whether the period or occurrence of `attempt` has a success.
fn is_settled(attempt: Attempt, record: &Record, has_period: bool) -> bool {
    if has_period || record.started <= NONE_STARTED {
        return record.success >= attempt.start;
    }
    record.success >= record.started
}

fn state_without_attempt(record: &Record, has_period: bool) -> JobState {
    if record.success != 0 && record.success >= record.started {
        JobState::Succeeded
    } else if record.started == NONE_STARTED && !has_period {
        JobState::New
    } else {
        JobState::Unknown
    }
}

/// The oldest occurrence or period that has not succeeded.
fn oldest_due(timetable: &dyn Timetable, record: &Record, now: u64) -> Option<u64> {
    if timetable.slot(record, now, now).ok()?.implausible.is_some() {
        // Every call refuses this record, so its success must not hide that the job is overdue.
        return timetable.first_due(&Record { success: 0, ..*record }).filter(|due| *due < now);
    }
    timetable.first_due(record)
}

/// Returns the status of one job without its schedule, which only a listing of the store can find.
///
/// # Errors
/// Any error of [`Administrator::watermark`](crate::Administrator::watermark) or [`DistributedLock::inspect`].
///
/// # Cancel safety
/// Cancel-safe.
pub async fn job_status(lock: &dyn DistributedLock, key: &str) -> Result<Option<JobStatus>> {
    let Ok(names) = RecordNames::new(&Key::new(key)?) else { return Ok(None) };
    let (status, record) = read(lock, &names.with_started(), None).await?;
    Ok((record.origin != 0 || record.success != 0 || record.started != 0).then_some(status))
}
