//! Usage errors, help, store selection and the redaction of secrets.

use std::os::unix::fs::PermissionsExt;

use crate::sandbox::{Output, Sandbox};

fn lockkit(sandbox: &Sandbox, args: &[&str]) -> Output {
    sandbox.start(&mut sandbox.lockkit(args)).wait()
}

#[track_caller]
fn assert_usage_error(sandbox: &Sandbox, flags: &[&str], hint: &str) {
    let output = sandbox.run(flags, "touch started").wait();
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (Some(64), ""),
        "{flags:?}: {}",
        output.stderr
    );
    assert!(output.stderr.starts_with("lockkit: "), "{}", output.stderr);
    assert!(output.stderr.contains(hint), "{flags:?}: {}", output.stderr);
    assert!(!sandbox.exists("started"), "{flags:?}");
}

#[test]
fn a_usage_error_exits_with_64_and_a_hint() {
    let sandbox = Sandbox::new();
    assert_usage_error(&sandbox, &["--ttl", "5"], "500ms, 30s or 5m");
    assert_usage_error(&sandbox, &["--permits", "0"], "--permits");
    assert_usage_error(&sandbox, &["--no-wait", "--wait", "1s"], "--no-wait");
    assert_usage_error(&sandbox, &["--shared", "--permits", "2"], "--permits");
    assert_usage_error(&sandbox, &["--once-per", "1d", "--min-hold", "1h"], "--min-hold");
    assert_usage_error(&sandbox, &["--release-on-failure"], "--min-hold");
    assert_usage_error(&sandbox, &["--max-hold", "1h", "--min-hold", "1h"], "longer than");
    assert_usage_error(&sandbox, &["--frobnicate"], "--frobnicate");
    assert_usage_error(&sandbox, &["--on-busy", "dance"], "wait, fail, skip");
    assert_usage_error(&sandbox, &["--require", "cp,nice"], "strictly-fenced");
    assert_usage_error(&sandbox, &["--require", "cp,fair"], "has no fair (FIFO) queue");
    for args in [&["run"][..], &["run", "key"], &["run", "key", "true"], &[], &["walk"]] {
        let output = lockkit(&sandbox, args);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (Some(64), ""),
            "{args:?}: {}",
            output.stderr
        );
    }
    let output = lockkit(&sandbox, &[]);
    assert!(output.stderr.starts_with("Distributed locks"), "{}", output.stderr);
    let output = lockkit(&sandbox, &["doctor", "--url", "sqlite:a.db", "sqlite:b.db"]);
    assert_eq!(output.code, Some(64), "{}", output.stderr);
    assert!(!sandbox.exists("locks.db"), "a usage error created the store");
}

#[test]
fn a_grace_above_a_third_of_the_ttl_is_refused() {
    let sandbox = Sandbox::new();
    assert_usage_error(&sandbox, &["--ttl", "3s", "--grace", "1001ms"], "a third of the TTL");
    assert!(!sandbox.exists("locks.db"), "a usage error created the store");
    let output = sandbox.run(&["--ttl", "3s", "--grace", "1s"], "exit 5").wait();
    assert_eq!(output.code, Some(5), "{}", output.stderr);
    // The limit also applies to a TTL from the URL.
    let url = format!("{}?ttl=3s", sandbox.url());
    let output = lockkit(&sandbox, &["run", "--url", &url, "--grace", "1001ms", "k", "--", "true"]);
    assert_eq!(output.code, Some(64), "{}", output.stderr);
}

#[test]
fn invalid_keys_and_urls_exit_with_64() {
    let sandbox = Sandbox::new();
    let long = "k".repeat(513);
    for (key, url) in [
        ("", sandbox.url()),
        (&long, sandbox.url()),
        ("k", "memory:".to_owned()),
        ("k", "nosuch://x".to_owned()),
        ("k", "locks.db".to_owned()),
        ("k", "zk://".to_owned()),
        ("k", "redis://".to_owned()),
        ("k", format!("{}?tll=5s", sandbox.url())),
    ] {
        let output = lockkit(&sandbox, &["run", "--url", &url, key, "--", "touch", "started"]);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (Some(64), ""),
            "{key} {url}: {}",
            output.stderr
        );
        assert!(!sandbox.exists("started"), "{key} {url}");
    }
}

#[test]
fn an_oversized_label_exits_with_64() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    for (length, code) in [(4096, 0), (4097, 64)] {
        let label = "x".repeat(length);
        let output =
            lockkit(&sandbox, &["run", "--url", &url, "--label", &label, "k", "--", "true"]);
        assert_eq!(output.code, Some(code), "{}", output.stderr);
        assert_eq!(output.stderr.contains("4096 bytes"), code == 64, "{}", output.stderr);
    }
}

#[test]
fn key_templates_are_expanded() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    let run = |template: &str| {
        let args = ["run", "--url", &url, "--key", template, "--", "sh", "-c", "echo $LOCKKIT_KEY"];
        sandbox.start(sandbox.lockkit(&args).env("SHARD", "7").env("EMPTY", "")).wait()
    };
    let expected = || {
        let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
        format!("sh:7:{}\n", &now[..10])
    };
    let before = expected();
    let output = run("{command}:{env:SHARD}:{date}");
    let after = expected();
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!([before, after].contains(&output.stdout), "{output:?}");
    for (template, hint) in [
        ("{shard}", "{env:NAME}"),
        ("{env:NO_SUCH}", "environment variable `NO_SUCH`, which is not set"),
        ("{env:EMPTY}", "empty"),
        ("{env", "`{{`"),
        ("", "the key is empty"),
    ] {
        let output = run(template);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (Some(64), ""),
            "{template}: {}",
            output.stderr
        );
        assert!(output.stderr.contains(hint), "{template}: {}", output.stderr);
    }
}

#[test]
fn help_explains_every_flag_and_every_code() {
    let sandbox = Sandbox::new();
    let output = lockkit(&sandbox, &["run", "--help"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    for term in [
        "--url",
        "LOCKKIT_URL",
        "--lock",
        "--local",
        "LOCKKIT_REQUIRE",
        "LOCKKIT_CONFIG",
        "--ttl",
        "--wait",
        "--no-wait",
        "--on-busy",
        "--heartbeat",
        "--require",
        "--shared",
        "--permits",
        "--min-hold",
        "--release-on-failure",
        "--max-hold",
        "--once-per",
        "--label",
        "--verbose",
        "--key",
        "{env:NAME}",
        "--grace",
        "--conflict-exit-code",
        "LOCKKIT_KEY",
        "LOCKKIT_FENCE",
        "LOCKKIT_BACKEND",
        "30s",
        "TTL/6",
        "TTL/3",
        "no limit",
        " 64 ",
        " 69 ",
        " 70 ",
        " 75 ",
        " 76 ",
        " 77 ",
        " 126 ",
        " 127 ",
        "128+n",
    ] {
        assert!(output.stdout.contains(term), "{term} is not in:\n{}", output.stdout);
    }
    assert_eq!(lockkit(&sandbox, &["--version"]).code, Some(0));
}

#[test]
fn the_help_subcommand_prints_the_help_of_every_command() {
    let sandbox = Sandbox::new();
    let overview = lockkit(&sandbox, &["help"]).stdout;
    let table = overview.split_once("Commands:\n").unwrap().1.split_once("\n\n").unwrap().0;
    let commands = table.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let commands: Vec<_> = commands.filter(|name| !["", "help"].contains(name)).collect();
    assert!(commands.contains(&"run") && commands.contains(&"forget"), "{overview}");
    for command in commands {
        let output = lockkit(&sandbox, &["help", command]);
        let expected = lockkit(&sandbox, &[command, "--help"]).stdout;
        assert_eq!((output.code, output.stdout), (Some(0), expected));
    }
    assert_eq!(lockkit(&sandbox, &["help", "walk"]).code, Some(64));
}

#[test]
fn the_local_file_is_in_a_private_directory_of_the_user() {
    let sandbox = Sandbox::new();
    let state = sandbox.path("state of 100%");
    let args = ["run", "--local", "key", "--", "true"];
    let output = sandbox.start(sandbox.lockkit(&args).env("XDG_STATE_HOME", &state)).wait();
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    assert!(state.join("lockkit/locks.db").is_file());
    let mode = std::fs::metadata(state.join("lockkit")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);

    let home = sandbox.path("home");
    let mut command = sandbox.lockkit(&args);
    let output = sandbox.start(command.env_remove("XDG_STATE_HOME").env("HOME", &home)).wait();
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(home.join(".local/state/lockkit/locks.db").is_file());

    let mut command = sandbox.lockkit(&args);
    let output = sandbox.start(command.env_remove("XDG_STATE_HOME").env_remove("HOME")).wait();
    assert_eq!(output.code, Some(64));
    assert!(output.stderr.contains("XDG_STATE_HOME"), "{}", output.stderr);
}

#[test]
fn the_url_flag_overrides_the_environment() {
    let sandbox = Sandbox::new();
    let other = format!("sqlite:{}", sandbox.path("other.db").display());
    let args = ["run", "key", "--", "true"];
    assert_eq!(
        sandbox.start(sandbox.lockkit(&args).env("LOCKKIT_URL", &other)).wait().code,
        Some(0)
    );
    assert!(sandbox.exists("other.db") && !sandbox.exists("locks.db"));
    let args = ["run", "--url", &sandbox.url(), "key", "--", "true"];
    let mut command = sandbox.lockkit(&args);
    assert_eq!(sandbox.start(command.env("LOCKKIT_URL", "nosuch://x")).wait().code, Some(0));
    assert!(sandbox.exists("locks.db"));
    // The flag also overrides LOCKKIT_URL_FILE, including for a forced release.
    sandbox.write("elsewhere", "nosuch://x");
    for args in [&args[..], &["release", "--url", &sandbox.url(), "--force", "--yes", "key"]] {
        let mut command = sandbox.lockkit(args);
        let output = sandbox.start(command.env("LOCKKIT_URL_FILE", "elsewhere")).wait();
        assert!(!output.stderr.contains("nosuch"), "{args:?}: {}", output.stderr);
    }
    let output =
        sandbox.start(sandbox.lockkit(&["list"]).env("LOCKKIT_URL_FILE", "elsewhere")).wait();
    assert!(output.stderr.contains("nosuch"), "{}", output.stderr);
    // Conflicting flags are rejected.
    for flags in [["--url-file", "elsewhere"], ["--lock", "jobs"]] {
        let output = lockkit(&sandbox, &[&["list", "--url", &sandbox.url()][..], &flags].concat());
        assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""), "{flags:?}");
    }
    assert_eq!(lockkit(&sandbox, &["list", "--url", ""]).code, Some(64));
}

#[test]
fn a_url_file_selects_the_store() {
    let sandbox = Sandbox::new();
    sandbox.write("url", &format!("{}\n", sandbox.url()));
    let args = ["run", "--url-file", "url", "key", "--", "true"];
    let output = sandbox.start(sandbox.lockkit(&args).env("LOCKKIT_URL", "nosuch://x")).wait();
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    assert!(sandbox.exists("locks.db"));
    for (text, hint) in [("", "one line"), ("redis://:s3cret@h\nredis://:s3cret@i", "one line")] {
        sandbox.write("url", text);
        let output = lockkit(&sandbox, &args);
        assert_eq!(output.code, Some(64), "{}", output.stderr);
        assert!(
            output.stderr.contains(hint) && !output.stderr.contains("s3cret"),
            "{}",
            output.stderr
        );
    }
    let output = lockkit(&sandbox, &["inspect", "--url-file", "none", "key"]);
    assert_eq!(output.code, Some(64));
    assert!(output.stderr.starts_with("lockkit: cannot read none: "), "{}", output.stderr);
}

#[test]
fn the_environment_overrides_the_env_file() {
    let sandbox = Sandbox::new();
    let text = format!("# comment\nLOCKKIT_URL='{}'\nOTHER=x\n", sandbox.url());
    sandbox.write("env", &text);
    let args = ["run", "--env-file", "env", "key", "--", "sh", "-c", "echo $LOCKKIT_URL$OTHER"];
    let output = lockkit(&sandbox, &args);
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (Some(0), "\n", ""));
    assert!(sandbox.exists("locks.db"));
    let output = sandbox.start(sandbox.lockkit(&args).env("LOCKKIT_URL", "nosuch://x")).wait();
    assert!(
        output.stderr.contains("nosuch"),
        "the file overrode the environment: {}",
        output.stderr
    );
    // The env file can also supply the URL of a named lock.
    sandbox.write("lockkit.toml", "[lock.jobs]\nrequire = [\"fenced\"]\n");
    sandbox.write("env", &format!("LOCKKIT_LOCK_JOBS_URL={}\n", sandbox.url()));
    let args = ["run", "--lock", "jobs", "--env-file", "env", "key", "--", "true"];
    assert_eq!(lockkit(&sandbox, &args).code, Some(0));
    sandbox.write("env", "LOCKKIT_URL redis://:s3cret@h\n");
    let output = lockkit(&sandbox, &args);
    assert_eq!(output.code, Some(64));
    assert!(output.stderr.contains("line 1 must be") && !output.stderr.contains("s3cret"));
}

#[test]
fn a_named_lock_selects_the_store() {
    let sandbox = Sandbox::new();
    let text = format!(
        "[lock.jobs]\nurl = \"{}\"\n[lock.fair]\nurl = \"sqlite:x\"\nrequire = [\"fair\"]\n",
        sandbox.url()
    );
    sandbox.write("lockkit.toml", &text);
    sandbox.write("other.toml", &text.replace("jobs", "work"));
    let run = |flags: &[&str]| {
        let args = [&["run"], flags, &["key", "--", "true"]].concat();
        sandbox.start(sandbox.lockkit(&args).env("LOCKKIT_URL", "nosuch://x")).wait()
    };
    let output = run(&["--lock", "jobs"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    assert!(sandbox.exists("locks.db"));
    assert_eq!(run(&["--lock", "work", "--config", "other.toml"]).code, Some(0));
    for (flags, hint) in [
        (&["--lock", "work"][..], "configured locks: `fair`, `jobs`"),
        (&["--lock", "fair"], "has no fair (FIFO) queue"),
        (&["--lock", "jobs", "--config", "none.toml"], "none.toml"),
        (&["--config", "other.toml"], "--lock"),
    ] {
        let output = run(flags);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (Some(64), ""),
            "{flags:?}: {}",
            output.stderr
        );
        assert!(output.stderr.contains(hint), "{flags:?}: {}", output.stderr);
    }
}

#[test]
fn a_password_is_never_shown() {
    let sandbox = Sandbox::new();
    sandbox.write("named.toml", "[lock.a]\nurl = \"sqlite:a.db\"\n");
    let urls = [
        "redis://user:s3cret@127.0.0.1:1/0",
        "redlock://user:s3cret@127.0.0.1:1,127.0.0.2:1,127.0.0.3:1",
        "nosuch://user:s3cret@host/0",
        "s3cret@host",
        "redis://user:s3cret#@host",
        "sqlite:x?password=s3cret",
        "sqlite:x?ttl=s3cret",
        "sqlite:%zzs3cret",
    ];
    for url in urls {
        for args in [
            &["run", "--url", url, "k", "--", "true"][..],
            &["run", url, "k", "--", "true"],
            &["run", "k", url, "--", "true"],
            &["run", "--ulr", url, "k", "--", "true"],
            &["--url", url],
            &["help", url],
            &["run", "--url-file", url, "k", "--", "true"],
            &["run", "--env-file", url, "k", "--", "true"],
            &["run", "--config", "named.toml", "--lock", url, "k", "--", "true"],
            &["run", "--config", url, "--lock", "a", "k", "--", "true"],
            &["run", "--require", url, "k", "--", "true"],
            &["compare", "--workload", url, "sqlite:a.db"],
        ] {
            // Outside `--url`, an argument without `://` is not recognizable as a URL.
            if url.contains("://") || args[1] == "--url" {
                let output = lockkit(&sandbox, args);
                assert_ne!(output.code, Some(0), "{args:?}");
                let text = format!("{}{}", output.stdout, output.stderr);
                assert!(!text.contains("s3cret"), "{args:?}: {text}");
            }
        }
        let output = sandbox.start(sandbox.lockkit(&["run"]).env("LOCKKIT_URL", url)).wait();
        assert!(!output.stderr.contains("s3cret"), "{}", output.stderr);
        let output =
            sandbox.start(sandbox.lockkit(&["run", "--help"]).env("LOCKKIT_URL", url)).wait();
        assert!(!output.stdout.contains("s3cret"), "{}", output.stdout);
    }
}
