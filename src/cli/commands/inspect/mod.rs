//! `lockkit inspect`: prints the holder of a key and the last success of its job.

pub(crate) mod args;

use std::fmt;
use std::time::SystemTime;

use crate::{Error, Key, LockExt, ScheduleOutcome};
use lockkit_core::support::latest_occurrence;
use serde::{Serialize, Serializer};

use self::args::InspectArgs;
use crate::cli::output::exit::{Exit, NOT_HELD};
use crate::cli::output::stdout::{print, print_json};
use crate::cli::output::{escaped, time};
use crate::cli::store::key_state::{KeyState, write_field};
use crate::cli::store::selection::SelectedStore;
use crate::cli::store::{self, location};

/// The output. Its JSON field names are stable.
#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    state: KeyState,
    store: String,
    #[serde(serialize_with = "serialize_time")]
    last_success: Option<SystemTime>,
    last_success_error: Option<String>,
    scheduled_at: Option<String>,
    next_due: Option<String>,
    overdue: Option<bool>,
}

pub(crate) async fn inspect(args: InspectArgs) -> Result<Exit, Exit> {
    let key = Key::new(args.key.as_str())?;
    let schedule = args.calendar.parse()?;
    let selection = SelectedStore::resolve(&args.store)?;
    let lock = store::connect_selected(&selection).await?;
    let state = match KeyState::fetch(&lock, &key).await {
        Err(error) if !matches!(error, Error::Unsupported(_)) => return Err(error.into()),
        state => state,
    };
    // Reading job records may need a privilege that locking does not, so a failure is not fatal.
    let (last_success, last_success_error) = match lock.last_success(&key).await {
        Ok(time) => (time, None),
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
        Err(error)
            if last_success.is_some() || last_success_error.is_some() || latest.is_some() =>
        {
            (KeyState::unknown(&lock, &key, &error), Exit::from(error))
        }
        Err(error) => return Err(error.into()),
    };
    let store = location::describe(selection.url());
    let report = Report {
        state,
        store,
        last_success,
        last_success_error,
        scheduled_at: latest.map(|latest| time::occurrence(latest.scheduled_at)),
        next_due: latest.map(|latest| time::occurrence(latest.next_due)),
        overdue: latest.map(|latest| latest.outcome == ScheduleOutcome::Ran(())),
    };
    if args.json { print_json(&report) } else { print(&report) }?;
    Ok(exit)
}

fn serialize_time<S: Serializer>(at: &Option<SystemTime>, output: S) -> Result<S::Ok, S::Error> {
    at.map(time::timestamp).serialize(output)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.state)?;
        let known = self.last_success.map(|at| format!("started at {}", time::with_age(at)));
        let unknown = self.last_success_error.as_ref().map(|e| format!("unknown: {}", escaped(e)));
        write_field(f, "job", known.or(unknown).map(|text| format!("last success {text}")))?;
        let overdue = self.scheduled_at.as_ref().filter(|_| self.overdue == Some(true));
        write_field(f, "overdue", overdue.map(|at| format!("the run at {at} has not succeeded")))?;
        write_field(f, "next due", self.next_due.clone())?;
        write_field(f, "store", Some(escaped(&self.store)))
    }
}
