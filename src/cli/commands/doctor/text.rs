//! The report as text.

use lockkit_core::support::{Check, Finding, Status};

use super::{Diagnosis, Entry, Severity};
use crate::cli::output::table::{Table, Width};

// These minimum widths let a search for a severity and a check work on every report.
const SEVERITY_WIDTH: usize = 7;
const CHECK_WIDTH: usize = 8;

pub(super) fn report(diagnosis: &Diagnosis, width: Width) -> String {
    let Diagnosis { backend, store, findings, capabilities, verdict, .. } = diagnosis;
    let paragraph = |text: &str| Table::paragraph(text).render(width);

    let title = match *backend {
        "migration" => "Capabilities of the migration".to_owned(),
        scheme => format!("Capabilities of `{scheme}:`"),
    };
    let entries = Table::new(capabilities.entries().map(|(name, value)| [name.to_owned(), value]));

    [
        Table::new(finding_rows(findings)).render(width),
        String::new(),
        paragraph(&title),
        entries.indented().render(width),
        Table::paragraph(&capabilities.two_holders).indented().render(width),
        String::new(),
        paragraph(&format!("Store: {store}")),
        paragraph(&format!("Verdict: {}: {}", verdict.rating, verdict.sentence())),
    ]
    .join("\n")
}

/// Several servers often have the same finding, and the error of a refused acquire quotes one. Each remedy is
/// given only once.
fn finding_rows(entries: &[Entry]) -> Vec<[String; 3]> {
    let error = entries.iter().find(|entry| entry.severity == Severity::Error);
    let mut given = Vec::new();
    let mut rows = Vec::new();
    for entry in entries {
        let mut finding = entry.finding.clone();
        if let Some(remedy) = &entry.remedy {
            // Different checks can have the same words, such as "enable it".
            let is_repeated = given.contains(&(finding.check, remedy));
            let is_quoted =
                finding.refuses && error.is_some_and(|error| error.text.contains(remedy));
            if is_repeated || is_quoted {
                finding.remedy = None;
            }
            given.push((finding.check, remedy));
        }
        rows.push(row(entry, &finding));
    }
    rows
}

fn row(entry: &Entry, finding: &Finding) -> [String; 3] {
    let severity = match entry.severity {
        Severity::Ok if finding.status != Status::Passed => "NOTE",
        severity => severity.label(),
    };

    let mut text = finding.to_string();
    if finding.is_warning() && finding.check != Check::Other {
        let acknowledged = if entry.acknowledged { ", acknowledged" } else { "" };
        text = format!("{text} [{}{acknowledged}]", entry.name);
    }
    [format!("{severity:<SEVERITY_WIDTH$}"), format!("{:<CHECK_WIDTH$}", entry.check), text]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_is_given_once() {
        let disk = |server| {
            let finding = Finding::refusal(Check::Persistence, "no log", "enable it").on(server);
            Entry::new(finding, false)
        };
        let texts = |entries: &[Entry]| -> Vec<_> {
            finding_rows(entries).into_iter().map(|[.., text]| text).collect()
        };
        assert_eq!(
            texts(&[disk("a"), disk("b")]),
            ["a: no log; enable it [persistence]", "b: no log [persistence]"]
        );

        let other = Entry::new(Finding::warning(Check::Replication, "none", "enable it"), false);
        assert_eq!(texts(&[disk("a"), other]).concat().matches("enable it").count(), 2);

        let refusal = Finding::new(Check::Health, Status::Failed, "refused: no log; enable it");
        let refusal = Entry { severity: Severity::Error, ..Entry::new(refusal, false) };
        assert_eq!(texts(&[disk("a"), refusal]).concat().matches("enable it").count(), 1);
    }
}
