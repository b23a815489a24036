//! `lockkit inspect`: prints the holder of a key and the state of its job.
//!
//! An unreadable job record is reported, but does not affect the exit code. Like `list` and
//! `release`, this command works while the store is full. On SQLite it needs write access, because
//! all users of a file share its log.

pub(crate) mod args;

use std::time::SystemTime;

use crate::{Error, JobStatus, ScheduleOutcome};
use lockkit_core::support::{job_status, latest_occurrence};
use serde::Serialize;

use self::args::InspectArgs;
use crate::cli::output::exit::{Exit, NOT_HELD};
use crate::cli::output::stdout::{print, print_json};
use crate::cli::output::table::Width;
use crate::cli::output::time;
use crate::cli::store::job_state::{AttemptJson, describe_attempt, state_name};
use crate::cli::store::key_state::KeyState;
use crate::cli::store::selection::SelectedStore;
use crate::cli::store::{self, location, misplaced};

/// The output. Its JSON field names are stable.
#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    state: KeyState,
    store: String,
    last_success: Option<String>,
    last_success_error: Option<String>,
    job_state: Option<&'static str>,
    last_attempt: Option<AttemptJson>,
    scheduled_at: Option<String>,
    next_due: Option<String>,
    overdue: Option<bool>,
    #[serde(skip)]
    job: Option<JobStatus>,
}

pub(crate) async fn inspect(args: InspectArgs) -> Result<Exit, Exit> {
    let key = misplaced::key(&args.key)?;
    let schedule = args.calendar.parse()?;
    let selection = SelectedStore::resolve(&args.store)?;
    let lock = store::connect_to_read(&selection).await?;
    let state = match KeyState::fetch(&lock, &key).await {
        Err(error) if !matches!(error, Error::Unsupported(_)) => return Err(error.into()),
        state => state,
    };
    // Reading job records may need a privilege that locking does not, so a failure is not fatal.
    let (job, last_success_error) = match job_status(&*lock, &key).await {
        Ok(job) => (job, None),
        Err(Error::Unsupported(_)) => (None, None),
        Err(error) => (None, Some(error.to_string())),
    };
    let latest = match &schedule {
        Some(schedule) => Some(latest_occurrence(&*lock, &key, schedule).await?),
        None => None,
    };
    let (state, exit) = match state {
        Ok(state) if state.holder().is_some() => (state, Exit::silent(0)),
        Ok(state) => (state, Exit::silent(NOT_HELD)),
        // The codes for "held" and "free" could both be wrong, so this remains an error.
        Err(error) if job.is_some() || last_success_error.is_some() || latest.is_some() => {
            (KeyState::unknown(&lock, &key, &error), Exit::from(error))
        }
        Err(error) => return Err(error.into()),
    };
    let store = location::describe(selection.url());
    let report = Report {
        state,
        store,
        last_success: job.as_ref().and_then(|job| job.last_success).map(time::timestamp),
        last_success_error,
        job_state: job.as_ref().map(|job| state_name(job.state)),
        last_attempt: job.as_ref().and_then(AttemptJson::of),
        scheduled_at: latest.map(|latest| time::occurrence(latest.scheduled_at)),
        next_due: latest.map(|latest| time::occurrence(latest.next_due)),
        overdue: latest.map(|latest| latest.outcome == ScheduleOutcome::Ran(())),
        job,
    };
    if args.json { print_json(&report) } else { print(report.describe(Width::of_stdout())) }?;
    Ok(exit)
}

fn describe_success(job: &JobStatus) -> String {
    let Some(at) = job.last_success else { return "no success".to_owned() };
    // A run on a schedule records its occurrence, which is a whole minute.
    let since_epoch = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let is_occurrence = since_epoch.as_millis().is_multiple_of(60_000);
    let relation = if is_occurrence { "for the occurrence at" } else { "started at" };
    format!("last success {relation} {}", time::with_age(at))
}

impl Report {
    fn describe(&self, width: Width) -> String {
        let error = self.last_success_error.as_ref();
        let unknown = error.map(|error| format!("last success unknown: {error}"));
        let overdue = match (&self.scheduled_at, self.overdue) {
            (Some(at), Some(true)) => Some(format!("the run at {at} has not succeeded")),
            _ => None,
        };
        let fields = [
            ("job", self.job.as_ref().map(describe_success).or(unknown)),
            ("state", self.job_state.map(str::to_owned)),
            ("attempt", self.job.as_ref().and_then(describe_attempt)),
            ("overdue", overdue),
            ("next due", self.next_due.clone()),
            ("store", Some(self.store.clone())),
        ];
        self.state.describe(fields, width)
    }
}
