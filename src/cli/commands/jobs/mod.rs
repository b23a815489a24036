//! `lockkit jobs`: prints the jobs in a store, and checks that none is overdue.

pub(crate) mod args;

use std::time::Duration;

use crate::{JobStatus, LockExt};
use serde::Serialize;

use self::args::JobsArgs;
use crate::cli::output::exit::{Exit, OVERDUE};
use crate::cli::output::stdout::{print, print_json};
use crate::cli::output::{escaped, time, warnings};
use crate::cli::store;
use crate::cli::store::job_state::{AttemptJson, describe_attempt, state_name};
use crate::cli::store::key_state::millis;
use crate::cli::store::selection::SelectedStore;

const HEADER: [&str; 5] = ["JOB", "STATE", "LAST SUCCESS", "LAST ATTEMPT", "NEXT DUE"];

/// Caps the padding, so that one long key or label does not widen every line.
const MAX_COLUMN_WIDTH: usize = 60;

/// The JSON form of a job. Its field names are stable.
#[derive(Debug, Serialize)]
struct JobJson<'a> {
    key: &'a str,
    state: &'static str,
    schedule: Option<&'a str>,
    period_ms: Option<u64>,
    last_success: Option<String>,
    last_attempt: Option<AttemptJson>,
    next_due: Option<String>,
    overdue: Option<bool>,
}

pub(crate) async fn jobs(args: JobsArgs) -> Result<Exit, Exit> {
    let lock = store::connect_to_read(&SelectedStore::resolve(&args.store)?).await?;
    let jobs = lock.jobs(&args.prefix).await?;
    if args.json {
        jobs.iter().try_for_each(|job| print_json(&to_json(job, args.grace)))?;
    } else if !jobs.is_empty() {
        print(table(&jobs))?;
    }
    Ok(if args.check { check(&jobs, args.grace) } else { Exit::silent(0) })
}

fn check(jobs: &[JobStatus], grace: Duration) -> Exit {
    let keys = |result: Option<bool>| {
        let selected = jobs.iter().filter(|job| is_overdue(job, grace) == result);
        selected.map(|job| format!("`{}`", job.key)).collect::<Vec<_>>().join(", ")
    };
    if jobs.is_empty() {
        warnings::print_once("there is no job to check; check the store and the prefix".into());
    }
    let unknown = keys(None);
    if !unknown.is_empty() {
        let warning = format!("not checked, because the schedule is unknown: {unknown}");
        warnings::print_once(warning.into());
    }
    let overdue = keys(Some(true));
    if overdue.is_empty() {
        return Exit::silent(0);
    }
    let grace = humantime::format_duration(grace);
    Exit::new(OVERDUE, format!("overdue by more than {grace}: {overdue}"))
}

/// `None` if the time at which the job is due is unknown.
fn is_overdue(job: &JobStatus, grace: Duration) -> Option<bool> {
    job.next_due.map(|due| due.elapsed().is_ok_and(|delay| delay > grace))
}

fn to_json(job: &JobStatus, grace: Duration) -> JobJson<'_> {
    JobJson {
        key: job.key.as_str(),
        state: state_name(job.state),
        schedule: job.schedule.as_deref(),
        period_ms: job.period.map(millis),
        last_success: job.last_success.map(time::timestamp),
        last_attempt: AttemptJson::of(job),
        next_due: job.next_due.map(time::timestamp),
        overdue: is_overdue(job, grace),
    }
}

fn table(jobs: &[JobStatus]) -> String {
    let mut rows = vec![HEADER.map(str::to_owned)];
    rows.extend(jobs.iter().map(row));
    let widths: [usize; 5] = std::array::from_fn(|column| {
        let widest = rows.iter().map(|row| row[column].chars().count()).max();
        widest.unwrap_or(0).min(MAX_COLUMN_WIDTH)
    });
    let lines = rows.iter().map(|row| {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn row(job: &JobStatus) -> [String; 5] {
    let next_due = job.next_due.map(|due| match due.elapsed() {
        Ok(delay) => format!("overdue by {}", time::approximate(delay)),
        Err(_) => time::minute(due),
    });
    [
        escaped(job.key.as_str()),
        state_name(job.state).to_owned(),
        job.last_success.map_or_else(|| "never".to_owned(), time::minute),
        describe_attempt(job).unwrap_or_else(|| "-".to_owned()),
        next_due.unwrap_or_else(|| "unknown".to_owned()),
    ]
}
