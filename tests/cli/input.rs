//! Files as other tools save them, and input that is easy to misread.

use crate::sandbox::{Job, Output, Sandbox};

fn lockkit(sandbox: &Sandbox, args: &[&str]) -> Output {
    sandbox.start(&mut sandbox.lockkit(args)).wait()
}

fn try_run(sandbox: &Sandbox, flags: &[&str]) -> Output {
    lockkit(sandbox, &[&["run", "--no-wait"], flags, &["key", "--", "true"]].concat())
}

fn hold(sandbox: &Sandbox) -> Job {
    let holder = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    holder
}

/// `text` with CRLF, in UTF-16 and UTF-8 with a byte order mark.
fn encodings(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), text.into_bytes()]
}

#[test]
fn files_from_windows_select_the_same_store() {
    let sandbox = Sandbox::new();
    let _holder = hold(&sandbox);
    let url = sandbox.url();
    for (flags, text) in [
        (&["--url-file", "file"][..], format!("{url}\n")),
        (&["--env-file", "file"], format!("LOCKKIT_URL={url}\nNAME=Zoë\n")),
        (&["--config", "file", "--lock", "a"], format!("[lock.a]\nurl = '{url}'\n")),
    ] {
        for bytes in encodings(&text) {
            std::fs::write(sandbox.path("file"), &bytes).unwrap();
            let output = try_run(&sandbox, flags);
            assert_eq!(output.code, Some(75), "{flags:?} {:?}: {output:?}", &bytes[..4]);
        }
    }
}

#[test]
fn another_encoding_is_refused_where_it_could_select_another_store() {
    let sandbox = Sandbox::new();
    let url_file = ["--url-file", "file"];
    let env_file = ["--env-file", "file"];
    let config = ["--config", "file", "--lock", "a"];
    let [utf16, ..] = encodings("LOCKKIT_REQUIRE=distributed");
    for (flags, bytes, line) in [
        (&url_file[..], &b"\nsqlite:Zo\xeb.db"[..], 2),
        (&env_file, b"# Zo\xeb\nLOCKKIT_URL=sqlite:Zo\xeb.db", 2),
        (&config, b"[lock.a]\nurl = 'sqlite:Zo\xeb.db'", 2),
        (&["--env-file", "file", "--url", "sqlite:a.db"], &utf16[2..], 1),
    ] {
        std::fs::write(sandbox.path("file"), bytes).unwrap();
        let output = try_run(&sandbox, flags);
        assert_eq!(output.code, Some(64), "{output:?}");
        assert!(output.stderr.contains(&format!("line {line} is not valid UTF-8")), "{output:?}");
    }
    std::fs::write(sandbox.path("file"), b"NAME=Zo\xeb\nLOCKKIT_URL=sqlite:a.db").unwrap();
    assert_eq!(try_run(&sandbox, &env_file).code, Some(0));
}

#[test]
fn a_baseline_from_windows_is_read() {
    let sandbox = Sandbox::new();
    let report = include_str!("../../src/cli/commands/compare/golden.json");
    for bytes in encodings(report) {
        std::fs::write(sandbox.path("file"), bytes).unwrap();
        let args = ["compare", "--tasks", "63", "--baseline", "file", "sqlite:a.db"];
        let output = lockkit(&sandbox, &args);
        assert!(output.stderr.contains("the baseline used"), "{output:?}");
    }
}

#[test]
fn a_baseline_has_a_size_limit_of_its_own() {
    let sandbox = Sandbox::new();
    let report = include_str!("../../src/cli/commands/compare/golden.json");
    for (padding_mib, says) in [(5, "the baseline used"), (64, "limit of 64 MiB")] {
        sandbox.write("file", &(report.to_owned() + &" ".repeat(padding_mib << 20)));
        let args = ["compare", "--tasks", "63", "--baseline", "file", "sqlite:a.db"];
        let output = lockkit(&sandbox, &args);
        assert!(output.stderr.contains(says), "{output:?}");
    }
}

#[test]
fn an_applications_env_file_selects_the_same_store() {
    let sandbox = Sandbox::new();
    let _holder = hold(&sandbox);
    let url = sandbox.url();
    sandbox.write("url", &url);
    sandbox.write("job", "sqlite:other.db");
    sandbox.write("job #1", &url);
    for text in [
        format!("export LOCKKIT_URL={url} # production"),
        format!("LOCKKIT_URL='{url}' # it's shared"),
        format!("set -a\nDEBUG\n; comment\nKEY=\"a b\nc\"\nLOCKKIT_URL={url}"),
        format!("PASSWORD=\"a\nLOCKKIT_URL=\"{url}\""),
        "LOCKKIT_URL_FILE=url # production".to_owned(),
        "LOCKKIT_URL_FILE=job #1".to_owned(),
    ] {
        sandbox.write("env", &text);
        let output = try_run(&sandbox, &["--env-file", "env"]);
        assert_eq!(output.code, Some(75), "{text}: {output:?}");
    }
    sandbox.write("env", &format!("A=\"s3cret\nLOCKKIT_URL={url}\nB=s3cret\""));
    let output = try_run(&sandbox, &["--env-file", "env"]);
    assert_eq!(output.code, Some(64), "{output:?}");
    assert!(output.stderr.contains("line 2") && !output.stderr.contains("s3cret"), "{output:?}");
}

#[test]
fn a_directory_named_tilde_stays_usable() {
    let sandbox = Sandbox::new();
    assert_eq!(try_run(&sandbox, &["--url", "sqlite:~/a.db"]).code, Some(64));
    std::fs::create_dir(sandbox.path("~")).unwrap();
    assert_eq!(try_run(&sandbox, &["--url", "sqlite:~/a.db"]).code, Some(0));
    assert!(sandbox.exists("~/a.db"));
}

#[test]
fn every_duration_warns_about_months() {
    let sandbox = Sandbox::new();
    // `memory:` is refused, so none of these commands waits.
    for (command, flags, rest) in [
        ("run", &["--ttl", "--wait", "--heartbeat", "--min-hold", "--grace"][..], "k -- true"),
        ("run", &["--once-per", "--max-hold"], "k -- true"),
        ("watch", &["--every"], "k"),
        ("compare", &["--duration"], "memory:"),
    ] {
        for flag in flags {
            let mut args = vec![command, flag, "5M"];
            args.extend(rest.split(' '));
            let output = sandbox.start(sandbox.lockkit(&args).env("LOCKKIT_URL", "memory:")).wait();
            let warning = format!("in `{flag}`, the unit `M` means months");
            assert_eq!(output.warnings_with(&warning), 1, "{output:?}");
        }
    }
    let url = format!("{}?timeout=5M", sandbox.url());
    let output = lockkit(&sandbox, &["run", "--url", &url, "--heartbeat", "5m", "k", "--", "true"]);
    assert_eq!((output.code, output.warnings_with("months")), (Some(0), 1), "{output:?}");
}

#[test]
fn compare_does_not_take_a_secret_for_a_name() {
    let sandbox = Sandbox::new();
    for (text, hint) in [
        ("s3cret:pw@tcp(h)/app", "unknown scheme"),
        ("host=h password=s3cret:1", "no scheme"),
        ("s3cret=a:b", "unknown scheme"),
    ] {
        let output = lockkit(&sandbox, &["compare", text]);
        assert_eq!(output.code, Some(64), "{output:?}");
        assert!(output.stderr.contains(hint) && !output.stderr.contains("s3cret"), "{output:?}");
    }
}

/// With Linux's usual limit of 2 MiB, these arguments leave no room for overhead.
#[cfg(target_os = "linux")]
#[test]
fn the_command_gets_many_long_and_empty_arguments() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$# ${#1} [$2] $3""#;
    let url = sandbox.url();
    let mut command =
        sandbox.lockkit(&["run", "--url", &url, "key", "--", "sh", "-c", script, "sh"]);
    command.args([&"x".repeat(131_071), ""]).args((0..100_000).map(|number| number.to_string()));
    let output = sandbox.start(&mut command).wait();
    assert_eq!(output.stdout, "100002 131071 [] 0\n", "{output:?}");
}

#[test]
fn a_file_is_read_up_to_its_size_limit() {
    const LIMIT: usize = 4 << 20;
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    for (flags, text) in [
        (&["--url-file", "file"][..], format!("{url}\n")),
        (&["--env-file", "file"], format!("LOCKKIT_URL={url}\n")),
        (&["--config", "file", "--lock", "a"], format!("[lock.a]\nurl = '{url}'\n")),
    ] {
        let with_size = |size: usize| {
            sandbox.write("file", &(text.clone() + &" ".repeat(size - text.len())));
            try_run(&sandbox, flags)
        };
        assert_eq!(with_size(LIMIT).code, Some(0), "{flags:?}");
        let output = with_size(LIMIT + 1);
        assert!(output.code == Some(64) && output.stderr.contains("limit of 4 MiB"), "{output:?}");
    }
}

#[test]
fn a_no_break_space_is_an_error_only_in_toml_syntax() {
    let sandbox = Sandbox::new();
    let named = ["--config", "file", "--lock", "a"];
    for (text, flags, code) in [
        ("[lock.a]\nurl\u{a0}= \"sqlite:locks.db\"\n", &named[..], 64),
        ("[lock.a]\n\u{a0}\u{a0}url = \"sqlite:locks.db\"\n", &named, 64),
        ("export\u{a0}LOCKKIT_URL=sqlite:locks.db\n", &["--env-file", "file"], 0),
        ("[lock.a] # one\u{a0}lock\nurl = \"sqlite:locks.db\"\n", &named, 0),
    ] {
        sandbox.write("file", text);
        let output = lockkit(&sandbox, &[&["run"], flags, &["key", "--", "true"]].concat());
        let found = (output.code, output.stderr.contains("line 2"));
        assert_eq!(found, (Some(code), code == 64), "{text:?}: {output:?}");
    }
}
