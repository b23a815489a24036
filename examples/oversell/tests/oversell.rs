//! Runs the example binary and checks its output.

#![cfg(test)] // Lets clippy treat helper functions as test code.

use std::process::{Command, Output};

use serde_json::Value;

fn oversell(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_oversell")).args(args).output().unwrap()
}

fn rounds(output: &Output) -> (Value, Vec<Value>) {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{text}{errors}");
    let summary: Value = serde_json::from_str(&text).unwrap();
    let rounds = summary["rounds"].as_array().unwrap().clone();
    (summary, rounds)
}

#[test]
fn every_round_has_the_expected_outcome() {
    assert_expected_outcomes(&oversell(&["--json"]), "sqlite");
}

#[cfg(feature = "k8s")]
#[test]
fn only_the_url_changes_on_kubernetes() {
    let server = conformance_tests::servers::Kubernetes::start().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_oversell"));
    command.args(["--json", "--url", "k8s://default"]).env("KUBECONFIG", server.kubeconfig());
    assert_expected_outcomes(&command.output().unwrap(), "k8s");
}

fn assert_expected_outcomes(output: &Output, backend: &str) {
    let (summary, rounds) = rounds(output);
    assert_eq!(summary["backend"], backend);
    let names: Vec<_> = rounds.iter().map(|round| round["name"].as_str().unwrap()).collect();
    let expected = ["no lock", "in-process lock", "lockkit", "lockkit, one holder stopped"];
    assert_eq!(names, expected);
    for round in &rounds {
        let number = |name: &str| round[name].as_i64().unwrap();
        assert_eq!(round.as_object().unwrap().len(), 5, "{round}");
        assert_eq!(number("stock"), 100);
        assert_eq!(number("oversold"), (number("sold") - number("stock")).max(0));
    }
    assert!(rounds[0]["oversold"].as_i64() > Some(0), "{summary}");
    assert!(rounds[1]["oversold"].as_i64() > Some(0), "{summary}");
    assert_eq!((&rounds[2]["sold"], &rounds[2]["refused"]), (&100.into(), &0.into()));
    assert_eq!(rounds[3]["sold"], 100);
    assert!(rounds[3]["refused"].as_i64() >= Some(1), "{summary}");
}

#[test]
fn the_smallest_stock_is_oversold_too() {
    let args = ["--json", "--stock", "1", "--instances", "2", "--workers", "1"];
    let (summary, rounds) = rounds(&oversell(&args));
    assert_eq!(rounds[2]["sold"], 1, "{summary}");
}

#[test]
fn prints_a_table_by_default() {
    let output = oversell(&["--stock", "5"]);
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success() && errors.is_empty(), "{text}{errors}");
    assert!(text.lines().next().unwrap().ends_with("oversold  refused"), "{text}");
    let last = text.lines().find_map(|line| line.strip_prefix("lockkit, one holder stopped"));
    let numbers: Vec<u32> =
        last.unwrap().split_whitespace().map(|number| number.parse().unwrap()).collect();
    // On a busy machine, other holders may also stall past their TTL and be refused.
    assert!(matches!(numbers[..], [5, 5, 0, refused] if refused >= 1), "{text}");
}

#[test]
fn memory_is_refused_with_the_reason() {
    let output = oversell(&["--url", "memory:"]);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && text.contains("inside one process"), "{text}");
}
