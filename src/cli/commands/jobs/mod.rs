//! `lockkit jobs`: prints the jobs in a store, and checks that none is overdue.

pub(crate) mod args;

use std::time::Duration;

use crate::{JobState, JobStatus, LockExt};
use lockkit_core::support::redact;
use serde::Serialize;

use self::args::JobsArgs;
use crate::cli::output::exit::{Exit, OVERDUE};
use crate::cli::output::stdout::{print_json, print_listing};
use crate::cli::output::{escaped, time, warnings};
use crate::cli::store::job_state::{AttemptJson, describe_attempt, state_name};
use crate::cli::store::key_state::millis;
use crate::cli::store::{self, misplaced};

const HEADER: [&str; 5] = ["JOB", "STATE", "LAST SUCCESS", "LAST ATTEMPT", "NEXT DUE"];

/// The JSON form of a job. Its field names are stable.
#[derive(Debug, Serialize)]
struct JobJson<'a> {
    key: String,
    state: &'static str,
    schedule: Option<&'a str>,
    period_ms: Option<u64>,
    last_success: Option<String>,
    last_attempt: Option<AttemptJson>,
    next_due: Option<String>,
    overdue: Option<bool>,
    holder_error: Option<&'a str>,
}

pub(crate) async fn jobs(args: JobsArgs) -> Result<Exit, Exit> {
    let lock = store::connect_to_list(&args.store).await?;
    let jobs = lock.jobs(&args.prefix).await?;
    let checks = args.check || args.strict;
    if let Some(mistake) = misplaced::describe_url(&args.prefix, "prefix") {
        // This explains the empty list better than the check would.
        if checks && jobs.is_empty() {
            return Err(Exit::usage(mistake));
        }
        warnings::print_once(mistake.into());
    }
    if args.json {
        jobs.iter().try_for_each(|job| print_json(&to_json(job, args.grace)))?;
    } else {
        print_table(&jobs, &args)?;
    }
    Ok(if checks { check(&jobs, &args) } else { Exit::silent(0) })
}

fn check(jobs: &[JobStatus], args: &JobsArgs) -> Exit {
    let describe = |problem: &str, select: &dyn Fn(&JobStatus) -> bool| {
        let selected = jobs.iter().filter(|job| select(job));
        let keys: Vec<_> = selected.map(|job| format!("`{}`", job.key.redacted())).collect();
        (!keys.is_empty()).then(|| format!("{problem}: {}", keys.join(", ")))
    };
    let overdue = format!("overdue by more than {}", humantime::format_duration(args.grace));
    let overdue = describe(&overdue, &|job| is_overdue(job, args.grace) == Some(true));
    let mut failures = Vec::from_iter(overdue);

    if jobs.is_empty() {
        failures.push("there is no job to check; check the store and the prefix".to_owned());
    }
    failures
        .extend(describe("cannot tell whether the job is overdue", &|job| job.next_due.is_none()));

    // One cause is enough, because all jobs are read by the same user.
    let cause = jobs.iter().find_map(|job| job.holder_error.as_deref());
    let unseen =
        describe("cannot see whether the last attempt is running or has crashed", &|job| {
            job.holder_error.is_some()
        });
    let unseen = unseen.zip(cause).map(|(unseen, cause)| format!("{unseen}; {}", escaped(cause)));
    if args.strict {
        failures.extend(unseen);
        failures.extend(describe("the state is unknown", &|job| {
            job.state == JobState::Unknown && job.holder_error.is_none()
        }));
    } else if let Some(unseen) = unseen {
        warnings::print_once(unseen.into());
    }

    if failures.is_empty() { Exit::silent(0) } else { Exit::new(OVERDUE, failures.join("; ")) }
}

/// `None` if the time at which the job is due is unknown, or depends on a holder that is unknown.
fn is_overdue(job: &JobStatus, grace: Duration) -> Option<bool> {
    let is_late = job.next_due_with_grace(grace)?.elapsed().is_ok_and(|delay| delay > grace);
    if !is_late && job.holder_error.is_some() {
        return None;
    }
    Some(is_late)
}

fn to_json(job: &JobStatus, grace: Duration) -> JobJson<'_> {
    JobJson {
        key: job.key.as_str().to_owned(),
        state: state_name(job.state),
        schedule: job.schedule.as_deref(),
        period_ms: job.period.map(millis),
        last_success: job.last_success.map(time::timestamp),
        last_attempt: AttemptJson::of(job),
        next_due: job.next_due_with_grace(grace).map(time::timestamp),
        overdue: is_overdue(job, grace),
        holder_error: job.holder_error.as_deref(),
    }
}

fn print_table(jobs: &[JobStatus], args: &JobsArgs) -> Result<(), Exit> {
    let rows = jobs.iter().map(|job| row(job, args.grace));
    let if_empty = match args.prefix.as_str() {
        "" => "The store has no job.",
        _ => "The store has no job with this prefix.",
    };
    print_listing(HEADER, rows.collect(), if_empty)
}

fn row(job: &JobStatus, grace: Duration) -> [String; 5] {
    let next_due = job.next_due_with_grace(grace).map(|due| match due.elapsed() {
        Ok(delay) => format!("overdue by {}", time::approximate(delay)),
        Err(_) => time::minute(due),
    });
    [
        redact(job.key.as_str()).into_owned(),
        state_name(job.state).to_owned(),
        job.last_success.map_or_else(|| "never".to_owned(), time::minute),
        describe_attempt(job).unwrap_or_else(|| "-".to_owned()),
        next_due.unwrap_or_else(|| "unknown".to_owned()),
    ]
}
