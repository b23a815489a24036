//! `lockkit schema`, `completions` and `man`.

use std::process::Command;

use crate::sandbox::{Output, Sandbox};

fn lockkit(sandbox: &Sandbox, args: &[&str]) -> Output {
    sandbox.start(&mut sandbox.lockkit(args)).wait()
}

#[test]
fn the_printed_schema_works_without_migration() {
    let sandbox = Sandbox::new();
    for strategy in ["table", "version"] {
        let output = lockkit(&sandbox, &["schema", "sqlite", "--strategy", strategy]);
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
        sandbox.create(&format!("{strategy}.db"), output.stdout);
        let url = format!("sqlite:{strategy}.db?migrate=false&strategy={strategy}");
        let output = lockkit(&sandbox, &["run", "--url", &url, "--once-per=1d", "k", "--", "true"]);
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{strategy}");
    }
    for args in [&["postgres"][..], &["mysql", "--strategy", "advisory"]] {
        let output = lockkit(&sandbox, &[&["schema"], args].concat());
        assert!(output.stdout.contains("CREATE "), "{args:?}: {}{}", output.stdout, output.stderr);
    }
    let output = lockkit(&sandbox, &["schema", "sqlite", "--table", "no name"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""), "{}", output.stderr);
    let output = lockkit(&sandbox, &["schema", "sqlite", "--strategy", "advisory"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""), "{}", output.stderr);
}

#[test]
fn doctor_gives_the_statement_that_jobs_need_in_sqlite() {
    let sandbox = Sandbox::new();
    let schema = lockkit::sql::sqlite_schema(lockkit::sql::Strategy::Table, None).unwrap();
    sandbox.create("old.db", schema);
    let doctor = |url| lockkit(&sandbox, &["doctor", url]).stdout;
    assert!(!doctor("sqlite:old.db").contains("will not work"));
    let report = doctor("sqlite:old.db?migrate=false");
    let finding = report.lines().find(|line| line.starts_with("NOTE     jobs")).expect(&report);
    sandbox.create("old.db", finding.split('`').find(|s| s.starts_with("CREATE")).unwrap().into());
    assert!(!doctor("sqlite:old.db?migrate=false").contains("will not work"));
}

#[test]
fn bash_completes_subcommands() {
    let sandbox = Sandbox::new();
    let script = lockkit(&sandbox, &["completions", "bash"]).stdout;
    sandbox.write("script", &script);
    let complete = "source ./script; COMP_WORDS=(lockkit re); COMP_CWORD=1; _lockkit lockkit re lockkit; \
               echo \"${COMPREPLY[@]}\"";
    let output = sandbox
        .start(Command::new("bash").args(["-c", complete]).current_dir(sandbox.path("")))
        .wait();
    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("release\n", ""));
}

#[test]
fn each_command_has_a_manual_page() {
    let sandbox = Sandbox::new();
    assert_eq!(lockkit(&sandbox, &["man", "new/man1"]).code, Some(0));
    let run = sandbox.read("new/man1/lockkit-run.1");
    assert!(run.contains("on\\-busy") && run.contains("75  not acquired"), "{run}");
    for name in ["lockkit", "lockkit-inspect", "lockkit-forget", "lockkit-compare"] {
        assert!(sandbox.exists(&format!("new/man1/{name}.1")), "{name}");
    }
    assert!(!sandbox.exists("new/man1/lockkit-help.1"));
    let doctor = sandbox.read("new/man1/lockkit-doctor.1");
    assert!(doctor.contains(".fi\n\\&lockkit connects"), "a paragraph is not wrapped: {doctor}");
}
