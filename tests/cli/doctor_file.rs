//! `lockkit doctor` on every lock of a configuration file.

use serde_json::Value;

use crate::sandbox::Sandbox;

fn lock(name: &str, url: &str) -> String {
    format!("[lock.{name}]\nurl = '{url}'\n")
}

#[test]
fn a_healthy_file_passes_with_a_line_for_each_lock() {
    let sandbox = Sandbox::new();
    sandbox.write("lockkit.toml", &(lock("stock", &sandbox.url()) + &lock("jobs", &sandbox.url())));
    for args in [&["doctor", "--all"][..], &["doctor", "--config", "lockkit.toml"]] {
        let output = sandbox.call(args);
        assert_eq!(output.code, Some(0), "{output:?}");
        let starts: Vec<_> = output.stdout.lines().map(|line| &line[..9]).collect();
        assert_eq!(starts, ["jobs   ok", "stock  ok"], "{output:?}");
    }
}

#[test]
fn a_failing_lock_fails_the_file_without_hiding_the_others() {
    let sandbox = Sandbox::new();
    let port = conformance_tests::servers::free_port().unwrap();
    let locks = [
        lock("down", &format!("redis://:s3cret@127.0.0.1:{port}")),
        lock("healthy", &sandbox.url()),
        lock("unfair", &sandbox.url()) + "require = ['fair']\n",
    ];
    sandbox.write("lockkit.toml", &locks.concat());

    let output = sandbox.call(&["doctor", "--all"]);
    assert_eq!(output.code, Some(69), "{output:?}");
    let starts: Vec<_> = output.stdout.lines().map(|line| line[..16].trim_end()).collect();
    assert_eq!(starts, ["down     ERROR", "healthy  ok", "unfair   ERROR"], "{output:?}");
    assert!(
        output.stdout.contains("has no fair") && !output.stdout.contains("s3cret"),
        "{output:?}"
    );

    let json = sandbox.call(&["doctor", "--all", "--json"]).stdout;
    let summary = |line: &str| {
        let object: Value = serde_json::from_str(line).unwrap();
        format!("{} {} {}", object["lock"], object["severity"], object["findings"].is_array())
    };
    let expected =
        [r#""down" "error" true"#, r#""healthy" "ok" true"#, r#""unfair" "error" false"#];
    assert_eq!(json.lines().map(summary).collect::<Vec<_>>(), expected);
}

#[test]
fn a_file_without_locks_does_not_pass() {
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.call(&["doctor", "--all"]).code, Some(64));
    sandbox.write("lockkit.toml", "");
    let output = sandbox.call(&["doctor", "--all"]);
    assert!(output.code == Some(64) && output.stderr.contains("[lock.NAME]"), "{output:?}");
}
