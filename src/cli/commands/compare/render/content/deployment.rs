//! What was measured: the settings of the run, and each store's servers and warnings.

use crate::cli::commands::compare::deployment::{Deployment, Server};
use crate::cli::commands::compare::render::{Section, Text, format_micros};
use crate::cli::commands::compare::report::Report;

pub(super) fn section(report: &Report) -> Section {
    let setup = format!(
        "lockkit {}, {}, {} processors, {} tasks, {} per workload in {} rounds.",
        report.lockkit,
        report.at,
        report.processors,
        report.tasks,
        format_micros(report.duration_ms as f64 * 1e3),
        report.rounds,
    );
    let scope = "The servers and warnings are those that `lockkit doctor` found before the \
                 workloads. It cannot read every durability setting.";
    let lists = report
        .services
        .iter()
        .filter_map(|service| Some((service.name.clone(), items(service.deployment.as_ref()?))));
    Section {
        title: "What was measured".to_owned(),
        paragraphs: vec![setup.into(), scope.into()],
        lists: lists.collect(),
        ..Section::default()
    }
}

fn items(deployment: &Deployment) -> Vec<Text> {
    let mut groups: Vec<(Vec<&str>, String)> = Vec::new();
    for server in &deployment.servers {
        let description = describe(server);
        match groups.iter_mut().find(|(_, known)| *known == description) {
            Some((names, _)) => names.push(&server.name),
            None => groups.push((vec![&server.name], description)),
        }
    }
    let mut items: Vec<Text> = groups
        .iter()
        .map(|(names, text)| format!("{}: {text}", join_names(names)).into())
        .collect();
    if items.is_empty() {
        items.push("the backend reports no server, version or settings".into());
    }
    items.extend(deployment.warnings.iter().map(|warning| {
        Text::caution(match &warning.servers[..] {
            [] => format!("warning: {}", warning.text),
            servers => format!("warning for {}: {}", join_names(servers), warning.text),
        })
    }));
    let is_note = |text: &String| deployment.warnings.iter().all(|warning| warning.text != *text);
    let notes =
        deployment.failures.iter().map(|failure| &failure.text).filter(|text| is_note(text));
    items.extend(notes.map(|text| Text::from(format!("note: {text}"))));
    if deployment.warnings.is_empty() {
        items.push("no warnings".into());
    }
    items
}

fn describe(server: &Server) -> String {
    let settings = server.settings.iter().map(|setting| setting.text.clone());
    // A server's own description of its role is more precise than that in the member list.
    let has_role = server.settings.iter().any(|setting| setting.check == "role");
    let role = if has_role { None } else { server.role.clone() };
    let version = server
        .version
        .as_ref()
        .map_or_else(|| "version not read".to_owned(), |version| format!("version {version}"));
    role.into_iter().chain([version]).chain(settings).collect::<Vec<_>>().join("; ")
}

/// Joins `server 1` and `server 2` as `servers 1, 2`.
fn join_names(names: &[impl AsRef<str>]) -> String {
    let numbers: Vec<_> = names.iter().map(|n| n.as_ref().trim_start_matches("server ")).collect();
    format!("server{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}
