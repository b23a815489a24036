//! The `lockkit` command, built with this backend.

#![cfg(test)] // Lets clippy treat helper functions as test code.

use std::process::Command;

/// Runs the command, which must succeed, and returns its output.
fn lockkit(args: &[&[&str]]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_lockkit")).args(args.concat()).output().unwrap();
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn fence(store: &[&str]) -> u64 {
    let command = ["key", "--", "sh", "-c", "echo $LOCKKIT_FENCE"];
    lockkit(&[&["run"], store, &command]).trim().parse().unwrap()
}

fn job_runs(url: &str) -> bool {
    lockkit(&[&["run", "--url", url, "--once-per", "1d", "job", "--", "echo", "ran"]]) == "ran\n"
}

#[test]
fn a_migration_to_or_from_sqlite_keeps_token_order_and_job_records() {
    for (old, new) in [("lockfile", "sqlite"), ("sqlite", "lockfile")] {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = [old, new].map(|s| format!("{s}:{}/{s}", directory.path().display()));
        let both = ["--url", &new, "--migrate-from", &old];
        assert!(job_runs(&old));
        let mut fences = vec![fence(&["--url", &old]), fence(&both)];

        let steps = lockkit(&[&["migrate", "--cut-over"], &both]);
        let next = steps.lines().last().unwrap().trim();
        assert!(next.starts_with(&new), "{steps}");
        fences.extend([fence(&both), fence(&["--url", next])]);
        assert!(fences.is_sorted_by(|a, b| a < b), "{old} to {new}: {fences:?}");
        assert!(!job_runs(next), "the job ran again after the migration from {old}");
    }
}

#[test]
fn doctor_and_compare_accept_the_backend() {
    // The short TTL below shortens the request timeout, which a write to a busy disk would exceed.
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let url = format!("lockfile:{}/locks", directory.path().display());
    assert!(lockkit(&[&["doctor", "--url", &url]]).contains("lockfile"));
    // The crash workload starts the executable again, which must also know the scheme.
    let report = lockkit(&[&[
        "compare",
        "--workload=crash,uncontended",
        "--duration=1s",
        &format!("{url}?ttl=1s"),
    ]]);
    assert!(report.contains("lockfile"), "{report}");
}
