//! Checks every lock of a configuration file, and prints a line for each.

use serde::Serialize;

use super::args::DoctorArgs;
use super::{Diagnosis, Severity, Target, diagnose};
use crate::cli::output::exit::Exit;
use crate::cli::output::stdout::{print, print_json};
use crate::cli::output::table::{Table, Width};
use crate::cli::process::signals::Signals;
use crate::cli::store::env_file::Variables;
use crate::cli::store::selection::{SelectedStore, names_old_store};

#[derive(Serialize)]
struct Line<'a> {
    lock: &'a str,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Outcome {
    Diagnosed(Box<Diagnosis>),
    /// The URL is invalid, or the backend lacks a requirement.
    NoClient {
        severity: Severity,
        error: String,
    },
}

pub(super) async fn check(args: &DoctorArgs, variables: &Variables) -> Result<Exit, Exit> {
    if names_old_store(&args.store, variables)? {
        return Err(Exit::usage(
            "--migrate-from and LOCKKIT_MIGRATE_FROM apply to one store; use `migrate_from` in the \
             configuration file, or pass `--migrate-from none`",
        ));
    }
    let locks = SelectedStore::each_named(&args.store, variables)?;
    if locks.is_empty() {
        return Err(Exit::usage("the configuration file has no `[lock.NAME]` table"));
    }

    let mut rows = Vec::new();
    let result = check_each(locks, args, &mut rows).await;
    // After a signal, these are the locks that were checked until then.
    if !rows.is_empty() {
        print(Table::new(rows).render(Width::of_stdout()))?;
    }
    result
}

/// Prints the JSON of each lock, or adds its line of text to `rows`.
async fn check_each(
    locks: Vec<(String, SelectedStore)>,
    args: &DoctorArgs,
    rows: &mut Vec<[String; 3]>,
) -> Result<Exit, Exit> {
    let mut signals = Signals::register()?;
    let mut worst = 0;
    // One at a time, because locks that share a store have the same test keys.
    for (name, selection) in locks {
        let (code, outcome) = match Target::open(selection) {
            Ok(target) => {
                let diagnosis = diagnose(target, &mut signals).await?;
                (diagnosis.exit_code(args.allow_acknowledged), Outcome::Diagnosed(diagnosis.into()))
            }
            Err(Exit { code, reason }) => {
                let error = reason.unwrap_or_default();
                (code, Outcome::NoClient { severity: Severity::Error, error })
            }
        };
        worst = code.max(worst);
        if args.json {
            print_json(&Line { lock: &name, outcome })?;
        } else {
            let (severity, text) = outcome.summary();
            rows.push([name, severity.label().to_owned(), text]);
        }
    }
    Ok(Exit::silent(worst))
}

impl Outcome {
    /// The store and its verdict, followed by its worst finding.
    fn summary(&self) -> (Severity, String) {
        let diagnosis = match self {
            Self::Diagnosed(diagnosis) => diagnosis,
            Self::NoClient { severity, error } => return (*severity, error.clone()),
        };
        let Diagnosis { store, severity, findings, verdict, .. } = &**diagnosis;
        let mut text = format!("{store}, verdict: {}", verdict.rating);

        let mut problems: Vec<_> =
            findings.iter().filter(|entry| entry.severity != Severity::Ok).collect();
        problems.sort_by_key(|entry| (entry.severity != *severity, entry.acknowledged));
        if let Some((worst, others)) = problems.split_first() {
            text = format!("{text}; {}", worst.text);
            if !others.is_empty() {
                text = format!("{text} (and {} more, which --lock shows)", others.len());
            }
        }
        (*severity, text)
    }
}
