//! `lockkit migrate` and `--migrate-from`, between two SQLite files.

use serde_json::{Value, json};

use crate::sandbox::{Output, Sandbox};

/// The sandbox's store is the old one.
fn new_url(sandbox: &Sandbox) -> String {
    format!("sqlite:{}?strategy=version", sandbox.path("new.db").display())
}

#[track_caller]
fn expect(sandbox: &Sandbox, code: i32, args: &[&str], variables: &[(&str, &str)]) -> Output {
    let output = sandbox.start(sandbox.lockkit(args).envs(variables.iter().copied())).wait();
    assert_eq!(output.code, Some(code), "{args:?}: {output:?}");
    output
}

fn fence(sandbox: &Sandbox, store: &[&str]) -> u64 {
    let args = [&["run"], store, &["key", "--", "sh", "-c", "echo $LOCKKIT_FENCE"]].concat();
    expect(sandbox, 0, &args, &[]).stdout.trim().parse().unwrap()
}

#[test]
fn each_step_prints_the_next_configuration() {
    let sandbox = Sandbox::new();
    let old = sandbox.url();
    let new = new_url(&sandbox);
    let both = ["--url", &new, "--migrate-from", &old];
    let migrate = |flags: &[&str]| {
        expect(&sandbox, 0, &[&["migrate"], &both[..], flags].concat(), &[]).stdout
    };
    let last_line = |text: String| text.lines().last().unwrap().trim().to_owned();

    let check = migrate(&[]);
    assert!(check.contains("capabilities lost  shared, permits"), "{check}");
    assert_eq!(last_line(check), format!("migrate_from = \"{old}\""));
    let expected = json!({
        "old": "sqlite", "new": "sqlite", "lost": ["shared", "permits"], "gained": [],
        "tokens_from": "old", "fence_offset": 0, "notes": [],
    });
    assert_eq!(serde_json::from_str::<Value>(&migrate(&["--json"])).unwrap(), expected);

    let mut tokens = vec![fence(&sandbox, &["--url", &old]), fence(&sandbox, &both)];
    for (flag, url) in [("--cut-over", format!("{new}&")), ("--roll-back", format!("{old}?"))] {
        let next = last_line(migrate(&[flag]));
        assert!(next.starts_with(&format!("{url}fence_offset=")), "{next}");
        assert_eq!(last_line(migrate(&[])), next, "the check does not show the recorded step");
        tokens.extend([&both[..], &["--url", &next], &both].map(|store| fence(&sandbox, store)));
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
fn every_way_to_configure_it_waits_for_a_holder_in_the_old_store() {
    let sandbox = Sandbox::new();
    let old = sandbox.url();
    let new = new_url(&sandbox);
    let _holder = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    let locks = format!("[lock.a]\nurl = '{new}'\n[lock.b]\nurl = '{new}'\nmigrate_from = '{old}'");
    sandbox.write("lockkit.toml", &locks);
    sandbox.write("env", &format!("LOCKKIT_URL={new}\nLOCKKIT_MIGRATE_FROM={old}\n"));
    let run = |code, store: &[&str], variables: &[(&str, &str)]| {
        let args = [&["run", "--no-wait"], store, &["key", "--", "true"]].concat();
        expect(&sandbox, code, &args, variables)
    };
    run(75, &["--url", &new, "--migrate-from", &old], &[]);
    run(75, &["--url", &format!("migrate:{old}|{new}")], &[]);
    run(75, &[], &[("LOCKKIT_URL", &new), ("LOCKKIT_MIGRATE_FROM", &old)]);
    run(75, &["--env-file", "env"], &[]);
    run(75, &["--lock", "b"], &[]);
    run(75, &["--lock", "a", "--migrate-from", &old], &[]);
    run(75, &["--lock", "a"], &[("LOCKKIT_LOCK_A_MIGRATE_FROM", &old)]);

    run(0, &["--env-file", "env"], &[("LOCKKIT_MIGRATE_FROM", "none")]);
    run(64, &["--env-file", "env"], &[("LOCKKIT_MIGRATE_FROM", "")]);
    run(64, &["--url", &new], &[("LOCKKIT_MIGRATE_FROM", &old)]);
    run(0, &["--url", &new, "--migrate-from", "none"], &[("LOCKKIT_MIGRATE_FROM", &old)]);
}

#[test]
fn unusable_migrations_are_rejected() {
    let sandbox = Sandbox::new();
    let old = sandbox.url();
    let new = new_url(&sandbox);
    for (args, expected) in [
        (&["--url", &new][..], "no migration is configured"),
        (&["--migrate-from", &old, "--cut-over"], "no store is selected"),
        (&["--url", &new, "--migrate-from", &old, "--roll-back"], "no cut-over record"),
        (&["--url", &new, "--migrate-from", "memory:"], "not shared between processes"),
        (&["--url", &new, "--migrate-from", &old, "--require", "shared"], "no shared mode"),
        (&["--url", &format!("{old}?ttl=9s"), "--migrate-from", &old], "the same locks"),
    ] {
        let output = expect(&sandbox, 64, &[&["migrate"], args].concat(), &[]);
        assert!(output.stderr.contains(expected), "{output:?}");
    }
}

#[test]
fn two_locks_that_leave_one_store_need_a_migration_id() {
    let sandbox = Sandbox::new();
    let old = sandbox.url();
    let configure = |jobs: &str| {
        let lock = |name, new: &str| {
            let new = sandbox.path(new);
            format!("[lock.{name}]\nurl = 'sqlite:{}'\nmigrate_from = '{old}'\n", new.display())
        };
        sandbox.write("lockkit.toml", &(lock("payments", "a.db") + &lock("jobs", jobs)));
    };
    let migrate = |code, name, flags: &[&str]| {
        expect(&sandbox, code, &[&["migrate", "--lock", name], flags].concat(), &[])
    };

    configure("b.db");
    for flags in [&[][..], &["--cut-over"]] {
        let refusal = migrate(64, "payments", flags).stderr;
        assert!(refusal.contains("`jobs`") && refusal.contains("migration_id"), "{refusal}");
    }
    // Locks with the same pair of stores are cut over together.
    configure("a.db");
    migrate(0, "payments", &[]);

    configure("b.db?migration_id=jobs");
    migrate(0, "payments", &["--cut-over"]);
    assert!(migrate(0, "jobs", &[]).stdout.contains("has not taken place"));
    assert!(fence(&sandbox, &["--lock", "jobs"]) < fence(&sandbox, &["--lock", "payments"]));
}
