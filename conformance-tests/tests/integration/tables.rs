//! Checks that `RUNS.md` and `CASES.md` match the tests.

use std::collections::{BTreeMap, BTreeSet};

use conformance_tests::{cases, table_matches_registry};

#[test]
fn every_case_is_in_the_table_of_runs() {
    table_matches_registry().unwrap_or_else(|difference| panic!("{difference}"));
}

#[test]
fn case_names_are_unique() {
    let mut seen = BTreeSet::new();
    for case in cases::all() {
        assert!(seen.insert(case.name().to_owned()), "duplicate case `{}`", case.name());
    }
}

/// Every known failure mode appears once in `CASES.md`, and the tests that it names exist.
#[test]
fn every_known_failure_mode_has_a_test_or_a_reason() {
    let ids: Vec<&str> = include_str!("cases.txt").lines().collect();
    let mut rows: BTreeMap<&str, &str> = BTreeMap::new();
    for line in include_str!("../../CASES.md").lines().filter(|line| line.starts_with("| ")) {
        let mut cells = line.trim_matches('|').split('|').map(str::trim);
        let (Some(id), Some(coverage)) = (cells.next(), cells.nth(1)) else { continue };
        if id != "ID" && !id.starts_with("---") {
            assert!(rows.insert(id, coverage).is_none(), "duplicate row {id}");
        }
    }
    let listed: BTreeSet<_> = ids.iter().copied().collect();
    let documented: BTreeSet<_> = rows.keys().copied().collect();
    assert_eq!(ids.len(), listed.len(), "an id is listed twice");
    assert_eq!(listed, documented, "`cases.txt` and `CASES.md` differ");
    let names: BTreeSet<String> =
        cases::all().iter().map(|case| stem(case.name()).to_owned()).collect();
    for (id, coverage) in rows {
        assert!(!coverage.is_empty(), "{id} has neither a test nor a reason");
        for name in coverage.split('`').skip(1).step_by(2) {
            let exists = if name.contains("::") { names.contains(name) } else { test_exists(name) };
            assert!(exists, "{id} names the unknown test `{name}`");
        }
    }
}

/// Returns whether `path#name` refers to a function in the workspace.
fn test_exists(test: &str) -> bool {
    let Some((path, name)) = test.split_once('#') else { return false };
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.contains(&format!("fn {name}("))
}

/// Returns the case name without its `/mode` suffix.
fn stem(name: &str) -> &str {
    name.split('/').next().unwrap_or(name)
}
