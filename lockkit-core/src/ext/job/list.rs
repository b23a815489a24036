//! Finds the jobs in a store, and the schedule that each of them uses.

use std::collections::{BTreeMap, HashMap};

use super::decision::Timetable;
use super::names::{Name, RecordNames, details_prefix};
use super::record::Record;
#[cfg(feature = "schedule")]
use super::schedule::Schedule;
use super::selection::{Selection, TimetableId};
use super::status::{self, JobStatus};
use crate::LockExt;
use crate::api::DistributedLock;
use crate::types::{Key, Result};
use crate::util::{fnv1a, read_in_order};

/// The start of the names of all job records. One listing finds them, because Redis scans all keys.
const COMMON_PREFIX: &str = "job";

/// The number of jobs that are read together. Their records fit into one or two requests.
const PAGE_SIZE: usize = 16;

/// What the names of a job's watermarks reveal.
#[derive(Debug, Default)]
struct Listed<'a> {
    /// Whether it has ever used a schedule.
    has_schedule: bool,
    /// These include the texts of its schedules.
    details: Vec<&'a str>,
}

/// The watermarks of a job that its current schedule selects.
#[derive(Debug)]
struct Selected<'a> {
    names: RecordNames,
    /// The text of the schedule, if the job has one.
    text: Option<&'a str>,
}

/// See [`LockExt::jobs`](crate::LockExt::jobs).
pub(crate) async fn jobs<L>(lock: &L, prefix: &str) -> Result<Vec<JobStatus>>
where
    L: DistributedLock + ?Sized,
{
    let names = lock.administer().list_watermarks(COMMON_PREFIX).await?;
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
            Some(Name::Schedule(key)) => jobs.entry(key).or_default().has_schedule = true,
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

/// Reads every third page, starting at `first`.
async fn read_all<L>(lock: &L, jobs: &[(Key, Listed<'_>)], first: usize) -> Result<Vec<JobStatus>>
where
    L: DistributedLock + ?Sized,
{
    let mut all = Vec::new();
    for page in jobs.chunks(PAGE_SIZE).skip(first).step_by(3) {
        all.extend(read_page(lock, page).await?);
    }
    Ok(all)
}

async fn read_page<L>(lock: &L, jobs: &[(Key, Listed<'_>)]) -> Result<Vec<JobStatus>>
where
    L: DistributedLock + ?Sized,
{
    let jobs = select_schedules(lock, jobs).await?;
    let mut names = Vec::new();
    for job in &jobs {
        names.extend(Record::watermarks(&job.names));
        names.push(job.names.success.clone());
    }
    let mut values = read_with_fallback(lock, &names).await?.into_iter();
    let mut page = Vec::new();
    for job in &jobs {
        let record = Record::take(&job.names, &mut values);
        // The success is read twice, because a run may end in between.
        let is_idle = values.next() == Some(record.success) && !record.has_open_attempt();
        page.push(read_status(lock, job, is_idle.then_some(record)).await?);
    }
    Ok(page)
}

async fn select_schedules<'a, L>(lock: &L, jobs: &[(Key, Listed<'a>)]) -> Result<Vec<Selected<'a>>>
where
    L: DistributedLock + ?Sized,
{
    let mut selections = Vec::new();
    for (key, listed) in jobs {
        if listed.has_schedule {
            selections.push(RecordNames::new(key)?.selection);
        }
    }
    let mut selections = read_with_fallback(lock, &selections).await?.into_iter();
    let mut all = Vec::new();
    for (key, listed) in jobs {
        let mut text = None;
        if listed.has_schedule {
            let selected = selections.next().and_then(Selection::decode).map(|each| each.timetable);
            let is_selected = |text: &&str| Some(TimetableId::of_schedule(fnv1a(text))) == selected;
            text = listed.details.iter().copied().find(is_selected);
        }
        let names = match text {
            Some(text) => RecordNames::for_schedule(key, fnv1a(text))?,
            None => RecordNames::new(key)?.with_started(),
        };
        all.push(Selected { names, text });
    }
    Ok(all)
}

/// Falls back to a request for each name, because a store that is slow for every name may never read a
/// whole page within `op_timeout`.
async fn read_with_fallback<L>(lock: &L, names: &[Key]) -> Result<Vec<u64>>
where
    L: DistributedLock + ?Sized,
{
    match lock.administer().watermarks(names).await {
        Err(error) if error.is_retryable() => {
            read_in_order(names, |n| lock.administer().watermark(n)).await
        }
        values => values,
    }
}

/// Sends no request if the record of an `idle` job is given.
async fn read_status<L: DistributedLock + ?Sized>(
    lock: &L,
    job: &Selected<'_>,
    idle: Option<Record>,
) -> Result<JobStatus> {
    let (schedule, description) = parse_schedule(job.text);
    let schedule = schedule.as_deref();
    let status = match idle {
        Some(record) => status::of_idle_job(lock.core(), &job.names.key, &record, schedule),
        None => status::read(lock, &job.names, schedule).await?.0,
    };
    Ok(JobStatus { schedule: description, ..status })
}

/// Returns the schedule that has this `text`, if this build can evaluate it, and its description.
fn parse_schedule(text: Option<&str>) -> (Option<Box<dyn Timetable>>, Option<String>) {
    #[cfg(feature = "schedule")]
    if let Some(schedule) = text.and_then(Schedule::from_text) {
        let description = schedule.describe();
        return (Some(Box::new(schedule)), Some(description));
    }
    (None, text.map(str::to_owned))
}
