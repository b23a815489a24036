//! Text from files and stores must not control the terminal.

use serde_json::Value;

use crate::sandbox::{Output, Sandbox};

const HOSTILE: &str = "a\x1b[2J\u{9b}\u{202e}\u{200f}\nforged";
const ESCAPED: &str = r"a\u{1b}[2J\u{9b}\u{202e}\u{200f}\nforged";

#[track_caller]
fn assert_plain(text: &str) {
    let is_raw = text.contains(['\x1b', '\u{9b}', '\u{202e}', '\u{200f}']);
    assert!(!is_raw && !text.contains("\nforged"), "{text:?}");
}

#[track_caller]
fn lockkit(sandbox: &Sandbox, args: &[&str]) -> Output {
    let output = sandbox.start(sandbox.lockkit(args).env("LOCKKIT_URL", sandbox.url())).wait();
    assert_plain(&output.stdout);
    assert_plain(&output.stderr);
    output
}

#[test]
fn keys_are_escaped_but_json_keeps_their_value() {
    let sandbox = Sandbox::new();
    let hold = ["run", "--min-hold", "1h", HOSTILE, "--", "true"];
    assert_eq!(lockkit(&sandbox, &hold).code, Some(0));
    let listed = lockkit(&sandbox, &["list", "--json"]).stdout;
    assert_eq!(serde_json::from_str::<Value>(&listed).unwrap()["key"], HOSTILE);
    for args in [
        &["list"][..],
        &["inspect", HOSTILE],
        &["run", "--no-wait", HOSTILE, "--", "true"],
        &["release", "--force", "--yes", HOSTILE],
        &["forget", HOSTILE],
        &["run", "--verbose", "--once-per", "1d", HOSTILE, "--", "true"],
        &["forget", HOSTILE],
        &["list", "--url-file", HOSTILE],
    ] {
        let output = lockkit(&sandbox, args);
        assert!((output.stdout + &output.stderr).contains(ESCAPED), "{args:?}");
    }
}

#[test]
fn service_names_are_escaped_in_reports_and_baseline_errors() {
    let sandbox = Sandbox::new();
    let compare = ["compare", "--tasks", "2", "--workload", "uncontended", "--duration", "200ms"];
    let files = ["--json", "json", "--markdown", "md", "--html", "html"];
    let service = format!("{HOSTILE}=sqlite:a.db");
    let output = lockkit(&sandbox, &[&compare[..], &files, &[&service]].concat());
    let in_markdown = ESCAPED.replace('\\', r"\\").replace('[', r"\[");
    for (text, name) in [
        (output.stdout, ESCAPED),
        (sandbox.read("md"), &in_markdown),
        (sandbox.read("html"), ESCAPED),
    ] {
        assert_plain(&text);
        assert!(text.contains(name), "{text}");
    }
    let report: Value = serde_json::from_str(&sandbox.read("json")).unwrap();
    assert_eq!(report["services"][0]["name"], HOSTILE);
    let check = |service| {
        let flags = ["--max-regression", "1000000%", "--baseline", "json", service];
        lockkit(&sandbox, &[&compare[..], &flags].concat())
    };
    let unmatched = check("other=sqlite:a.db");
    assert!(unmatched.stderr.contains(ESCAPED), "{unmatched:?}");
    let renamed = check("sqlite:a.db");
    assert!(renamed.stdout.contains(ESCAPED), "{renamed:?}");
}
