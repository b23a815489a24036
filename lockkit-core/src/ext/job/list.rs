//! Finds the jobs in a store, and the schedule that each of them uses.

use std::collections::{BTreeMap, HashMap};

use super::names::{Name, RecordNames, details_prefix};
use super::record::Record;
#[cfg(feature = "schedule")]
use super::schedule::Schedule;
use super::selection::{Selection, TimetableId};
use super::status::{self, JobStatus};
use crate::api::DistributedLock;
use crate::types::{Key, Result};
use crate::util::fnv1a;

/// The start of the names of all job records. One listing finds them, because Redis scans all keys.
const COMMON_PREFIX: &str = "job";

/// What the names of a job's watermarks reveal.
#[derive(Debug, Default)]
struct Listed<'a> {
    /// The origins of the schedules that it has used.
    origins: Vec<&'a Key>,
    /// These include the texts of its schedules.
    details: Vec<&'a str>,
}

/// See [`LockExt::jobs`](crate::LockExt::jobs).
pub(crate) async fn jobs<L>(lock: &L, prefix: &str) -> Result<Vec<JobStatus>>
where
    L: DistributedLock + ?Sized,
{
    let names = lock.list_watermarks(COMMON_PREFIX).await?;
    let jobs = group(&names, prefix);
    // A few requests at a time, which leaves connections for the client's locks.
    let read = |first| read_all(lock, &jobs, first);
    let parts: [_; 3] = tokio::try_join!(read(0), read(1), read(2))?.into();
    let mut all = parts.concat();
    all.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    Ok(all)
}

fn group<'a>(names: &'a [Key], prefix: &str) -> Vec<(Key, Listed<'a>)> {
    let mut jobs = BTreeMap::<&str, Listed<'_>>::new();
    let mut details = HashMap::<&str, Vec<&str>>::new();
    for name in names {
        match Name::parse(name) {
            Some(Name::Job(key)) => {
                jobs.entry(key).or_default();
            }
            Some(Name::Schedule(key)) => jobs.entry(key).or_default().origins.push(name),
            Some(Name::Detail { prefix, text }) => details.entry(prefix).or_default().push(text),
            None => {}
        }
    }
    let matching = jobs.into_iter().filter(|(key, _)| key.starts_with(prefix));
    let with_details = matching.filter_map(|(key, mut listed)| {
        let key = Key::new(key).ok()?;
        listed.details = details.remove(details_prefix(&key).as_str()).unwrap_or_default();
        Some((key, listed))
    });
    with_details.collect()
}

/// Reads every third job, starting at `first`.
async fn read_all<L>(lock: &L, jobs: &[(Key, Listed<'_>)], first: usize) -> Result<Vec<JobStatus>>
where
    L: DistributedLock + ?Sized,
{
    let mut all = Vec::new();
    for (key, listed) in jobs.iter().skip(first).step_by(3) {
        all.push(read(lock, key, listed).await?);
    }
    Ok(all)
}

async fn read<L>(lock: &L, key: &Key, listed: &Listed<'_>) -> Result<JobStatus>
where
    L: DistributedLock + ?Sized,
{
    let mut names = RecordNames::new(key)?.with_started();
    let mut text = None;
    if !listed.origins.is_empty() {
        let selection = Selection::decode(lock.watermark(&names.selection).await?);
        let selected = selection.map(|selection| selection.timetable);
        let is_selected = |text: &&str| Some(TimetableId::of_schedule(fnv1a(text))) == selected;
        text = listed.details.iter().copied().find(is_selected);
    }
    if let Some(text) = text {
        names = RecordNames::for_schedule(key, fnv1a(text))?;
    }
    let (mut status, record) = read_status(lock, &names, text).await?;
    if is_replaced(lock, &names, &record, listed).await? {
        status.schedule = None;
        status.period = None;
        status.next_due = None;
        status.in_progress = None;
    }
    Ok(status)
}

/// Reads the status of a job whose schedule has this `text`, if any.
async fn read_status<L: DistributedLock + ?Sized>(
    lock: &L,
    names: &RecordNames,
    text: Option<&str>,
) -> Result<(JobStatus, Record)> {
    #[cfg(feature = "schedule")]
    if let Some(schedule) = text.and_then(Schedule::from_text) {
        let (status, record) = status::read(lock, names, Some(&schedule)).await?;
        return Ok((JobStatus { schedule: Some(schedule.describe()), ..status }, record));
    }
    let (status, record) = status::read(lock, names, None).await?;
    Ok((JobStatus { schedule: text.map(str::to_owned), ..status }, record))
}

/// Whether an earlier release has since introduced another schedule. It does not record the text.
async fn is_replaced<L: DistributedLock + ?Sized>(
    lock: &L,
    names: &RecordNames,
    record: &Record,
    listed: &Listed<'_>,
) -> Result<bool> {
    let selected = record.selection.map_or(0, Selection::since);
    let attempted = record.attempt.map_or(0, |attempt| attempt.start);
    let last_used = record.origin.max(selected).max(attempted);
    for origin in &listed.origins {
        if **origin != names.origin && lock.watermark(origin).await? > last_used {
            return Ok(true);
        }
    }
    Ok(false)
}
