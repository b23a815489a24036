//! Runs each of the [`COMMAND_CHECKS`] on each [`Service`]. Every test starts its own servers.

use std::time::Duration;

use conformance_tests::servers::{Cluster, Etcd, MariaDb, Postgres, Redis, Sentinels, Zookeeper};
use rustix::process::Signal;
use serde_json::Value;

use super::Cli;
use crate::sandbox::wait_until;

const COMMAND_CHECKS: [Check; 10] = [
    run,
    once_per,
    wrong_clock,
    release_on_failure,
    inspect,
    watch,
    list,
    release,
    doctor,
    compare,
];

type Check = fn(&Cli, &Service);

/// A store and its expected behaviour.
#[derive(Clone, Copy)]
struct Service<'a> {
    url: &'a str,
    /// Whether the backend issues fencing tokens.
    fenced: bool,
    /// Whether the backend supports inspection and forced release.
    inspectable: bool,
    /// Whether warnings are expected. Most test servers are not configured for durability.
    warns: bool,
    /// The unit of the servers' operation counter.
    work_unit: &'a str,
}

const DEFAULTS: Service<'_> =
    Service { url: "", fenced: true, inspectable: true, warns: false, work_unit: "" };

impl Service<'_> {
    #[track_caller]
    fn check_all_commands(self) {
        let cli = Cli::new(self.url);
        for check in COMMAND_CHECKS {
            check(&cli, &self);
        }
        if self.inspectable {
            assert_eq!(cli.expect(0, &["list"]).stdout, "", "a lock was left behind");
        }
    }

    /// Returns whether the backend supports inspection. If not, asserts that `args` is rejected.
    #[track_caller]
    fn check_supported(&self, cli: &Cli, args: &[&str]) -> bool {
        if !self.inspectable {
            let output = cli.expect(64, args);
            assert!(output.stderr.contains(" has no "), "{args:?}: {}", output.stderr);
        }
        self.inspectable
    }
}

fn run(cli: &Cli, service: &Service) {
    cli.expect(37, &["run", "run", "--", "sh", "-c", "exit 37"]);
    cli.expect(127, &["run", "run", "--", "no-such-command"]);
    cli.expect(126, &["run", "run", "--", "/"]);
    let (job, first) = cli.hold("run");
    cli.expect(75, &["run", "--no-wait", "run", "--", "true"]);
    cli.expect(0, &["run", "--on-busy", "skip", "run", "--", "touch", "started"]);
    // Interrupt a waiter and a holder. Neither may leave a claim behind.
    let mut waiting = cli.start(&["run", "--heartbeat", "50ms", "run", "--", "touch", "started"]);
    wait_until("the second process waits", || waiting.stderr().contains("waiting for `run`"));
    assert!(!waiting.has_exited());
    waiting.signal(Signal::INT);
    assert_eq!(waiting.wait().shell_status(), 128 + 2);
    job.signal(Signal::TERM);
    assert_eq!(job.wait().code, Some(128 + 15));
    cli.expect(0, &["run", "--no-wait", "run", "--", "true"]);
    assert!(!cli.sandbox.exists("started"));
    let (job, second) = cli.hold("run");
    assert!(if service.fenced { first < second } else { first == 0 && second == 0 });
    job.signal(Signal::TERM);
    job.wait();
}

/// Each attempt is a short-lived process, so the record must outlive its session or connection.
fn once_per(cli: &Cli, service: &Service) {
    let attempt = |code, script| {
        cli.expect(code, &["run", "--once-per", "1d", "job", "--", "sh", "-c", script]).stdout
    };
    assert_eq!(attempt(3, "echo ran; exit 3"), "ran\n");
    let script = "trap 'exit 0' TERM; touch running; sleep 600 & wait";
    let job = cli.start(&["run", "--once-per", "1d", "job", "--", "sh", "-c", script]);
    wait_until("the job runs", || cli.sandbox.exists("running"));
    cli.expect(0, &["run", "--once-per", "1d", "--wait", "0", "job", "--", "false"]);
    let list = || cli.expect(0, &["jobs", "--check", "job"]).stdout;
    assert!(list().contains(" running "), "{}", list());
    job.signal(Signal::TERM);
    assert_eq!(job.wait().code, Some(128 + 15));
    assert!(list().contains(" exit 143 after "), "{}", list());
    assert_eq!([attempt(0, "echo ran"), attempt(0, "echo ran")], ["ran\n", ""]);

    let (code, state) = if service.inspectable { (1, "free") } else { (64, "unknown") };
    let text = cli.expect(code, &["inspect", "job"]).stdout;
    assert!(text.contains(state) && text.contains("last success started at "), "{text}");
    let report = cli.expect(code, &["inspect", "--json", "job"]).stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert!(report["state"] == state && report["last_success"].is_string(), "{report}");

    cli.expect(0, &["forget", "job"]);
    assert_eq!(attempt(0, "echo ran"), "ran\n");
    cli.expect(0, &["forget", "job"]);
    cli.expect(1, &["forget", "job"]);
}

/// etcd reveals no clock, and SQLite has none of its own.
fn wrong_clock(cli: &Cli, service: &Service) {
    let has_clock = !service.url.starts_with("etcd") && !service.url.starts_with("sqlite");
    for (offset, is_wrong) in [("+20", false), ("+600", has_clock)] {
        // The `faketime` program fails if a killed process with its ID has left a semaphore behind.
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_lockkit"));
        command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
        command.env("FAKETIME", offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command.args(["run", "--url", service.url, "--once-per", "1d", "clock", "--", "true"]);
        let output = cli.sandbox.start(command.current_dir(cli.sandbox.path(""))).wait();
        let warnings = output.warnings_with("ahead of the store's");
        assert_eq!((output.code, warnings), (Some(0), is_wrong.into()), "{offset}: {output:?}");
        cli.expect(0, &["forget", "clock"]);
    }
}

/// lockkit must exit at once, even if it would otherwise stay alive to keep its session.
fn release_on_failure(cli: &Cli, _: &Service) {
    cli.expect(1, &["run", "--min-hold", "1h", "--release-on-failure", "retry", "--", "false"]);
    cli.expect(0, &["run", "--no-wait", "retry", "--", "true"]);
}

fn inspect(cli: &Cli, service: &Service) {
    if !service.check_supported(cli, &["inspect", "inspect"]) {
        return;
    }
    cli.expect(1, &["inspect", "inspect"]);
    let (job, fence) = cli.hold("inspect");
    let report = cli.expect(0, &["inspect", "--json", "inspect"]).stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["holder"]["fence"].as_u64().unwrap_or(0), fence, "{report}");
    let pid = format!("process {} ", job.pid().as_raw_nonzero());
    assert!(report["holder"]["label"].as_str().unwrap().contains(&pid), "{report}");
    job.signal(Signal::TERM);
    job.wait();
    cli.expect(1, &["inspect", "inspect"]);
}

fn watch(cli: &Cli, service: &Service) {
    if !service.check_supported(cli, &["watch", "watch"]) {
        return;
    }
    let watch = cli.start(&["watch", "--every", "20ms", "watch"]);
    let wait_for_line = |line: usize, expected: &str| {
        wait_until(expected, || {
            watch.stdout().lines().nth(line).is_some_and(|l| l.contains(expected))
        });
    };
    wait_for_line(0, " free");
    let (job, _) = cli.hold("watch");
    wait_for_line(1, " held by ");
    job.signal(Signal::TERM);
    job.wait();
    wait_for_line(2, " free");
    watch.signal(Signal::INT);
    let output = watch.wait();
    assert_eq!(output.signal, Some(2));
    assert!(
        output.stderr.is_empty() || (service.warns && output.has_only_warnings()),
        "{output:?}"
    );
}

fn list(cli: &Cli, service: &Service) {
    if !service.check_supported(cli, &["list"]) {
        return;
    }
    let (job, _) = cli.hold("list");
    let listed = cli.expect(0, &["list", "li"]).stdout;
    let pid = format!("process {} ", job.pid().as_raw_nonzero());
    assert!(listed.contains("\nlist  exclusive ") && listed.contains(&pid), "{listed}");
    assert_eq!(cli.expect(0, &["list", "lo"]).stdout, "");
    job.signal(Signal::TERM);
    job.wait();
}

/// The holder detects the forced release and exits with 76.
fn release(cli: &Cli, service: &Service) {
    if !service.check_supported(cli, &["release", "--force", "release"]) {
        return;
    }
    cli.expect(1, &["release", "--force", "release"]);
    // The holder detects the release at its next renewal.
    let (job, fence) = cli.hold_with_ttl("release", "3s");
    if service.fenced {
        cli.expect(1, &["release", "--fence", &(fence + 1).to_string(), "release"]);
        cli.expect(0, &["release", "--fence", &fence.to_string(), "release"]);
    } else {
        cli.expect(0, &["release", "--force", "release"]);
    }
    let output = job.wait();
    assert_eq!(output.code, Some(76), "{}", output.stderr);
}

fn doctor(cli: &Cli, service: &Service) {
    let report = cli.expect(i32::from(service.warns), &["doctor", "--json"]).stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    let checks: Vec<_> =
        report["findings"].as_array().unwrap().iter().map(|f| &f["check"]).collect();
    for check in ["answer", "lock", "wake-up"] {
        assert!(checks.contains(&&check.into()), "{check}: {report}");
    }
}

fn compare(cli: &Cli, service: &Service) {
    let args =
        ["compare", "--workload", "contended,handover", "--duration", "200ms", "--tasks", "2"];
    cli.expect(0, &[&args[..], &["--markdown", "report.md", service.url]].concat());
    let has_server_work = |line: &str| {
        let last_cell = line.trim_end_matches(" |");
        last_cell
            .strip_suffix(service.work_unit)
            .is_some_and(|rest| rest.ends_with(char::is_numeric))
    };
    let report = cli.sandbox.read("report.md");
    assert!(report.lines().any(has_server_work), "{report}");
}

#[test]
fn redis() {
    let server = Redis::start().unwrap();
    let url = format!("redis://{}", server.address());
    Service { url: &url, warns: true, work_unit: " commands", ..DEFAULTS }.check_all_commands();
}

#[test]
fn redis_sentinel() {
    let group = Sentinels::builder().down_after(Duration::from_secs(30)).start().unwrap();
    let url = format!("redis+sentinel://{}/{}", group.hosts(), group.name());
    Service { url: &url, warns: true, work_unit: " commands", ..DEFAULTS }.check_all_commands();
}

#[test]
fn redis_cluster() {
    let cluster = Cluster::start().unwrap();
    let url = format!("redis+cluster://{}", cluster.hosts());
    Service { url: &url, warns: true, work_unit: " commands", ..DEFAULTS }.check_all_commands();
}

#[test]
fn redlock() {
    let servers: Vec<_> = (0..3).map(|_| Redis::start().unwrap()).collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("redlock://{}", hosts.join(","));
    Service { url: &url, fenced: false, warns: true, work_unit: " commands", ..DEFAULTS }
        .check_all_commands();
}

#[test]
fn etcd() {
    let server = Etcd::start().unwrap();
    let url = format!("etcd://{}", server.address());
    // The installed version decides whether there is a warning.
    let warns = Cli::new(&url).expect(0, &["list"]).warnings_with("revoke live leases") > 0;
    Service { url: &url, warns, work_unit: " log entries", ..DEFAULTS }.check_all_commands();
}

#[test]
fn zookeeper() {
    let server = Zookeeper::start().unwrap();
    let url = format!("zk://{}", server.address());
    Service { url: &url, warns: true, work_unit: " requests", ..DEFAULTS }.check_all_commands();
}

#[cfg(feature = "k8s")]
#[test]
fn kubernetes() {
    let url = super::kubernetes::new_url();
    Service { url: &url, ..DEFAULTS }.check_all_commands();
}

/// The SQL strategies, and whether each supports inspection.
const STRATEGIES: [(&str, bool); 4] =
    [("table", true), ("version", true), ("for-update", false), ("advisory", false)];

#[test]
fn postgres() {
    let server = Postgres::start().unwrap();
    for (strategy, inspectable) in STRATEGIES {
        let url = format!("{}?strategy={strategy}", server.url());
        Service { url: &url, inspectable, warns: true, work_unit: " bytes of log", ..DEFAULTS }
            .check_all_commands();
    }
}

#[test]
fn mariadb() {
    let server = MariaDb::start().unwrap();
    for (strategy, inspectable) in STRATEGIES {
        let url = format!("{}?strategy={strategy}", server.url());
        Service { url: &url, inspectable, warns: true, work_unit: " statements", ..DEFAULTS }
            .check_all_commands();
    }
}

#[test]
fn sqlite() {
    for strategy in ["table", "version"] {
        let url = format!("sqlite:locks.db?strategy={strategy}");
        Service { url: &url, ..DEFAULTS }.check_all_commands();
    }
}

#[test]
fn migration_after_its_cut_over() {
    let old = Redis::start().unwrap();
    let new = Etcd::start().unwrap();
    let url = format!("migrate:redis://{}|etcd://{}", old.address(), new.address());
    Cli::new(&url).expect(0, &["migrate", "--cut-over"]);
    Service { url: &url, warns: true, ..DEFAULTS }.check_all_commands();
}

#[test]
fn a_killed_job_is_retried_where_the_lock_ends_with_its_process() {
    let zookeeper = Zookeeper::start().unwrap();
    let postgres = Postgres::start().unwrap();
    let advisory = format!("{}?strategy=advisory", postgres.url());
    for url in [format!("zk://{}?ttl=4s", zookeeper.address()), advisory] {
        let cli = Cli::new(&url);
        let run = ["run", "--once-per", "1d", "--wait", "25s", "job", "--", "sh", "-c"];
        let job = cli.start(&[&run[..], &["touch running; exec sleep 600"]].concat());
        cli.sandbox.wait_for("running");
        job.signal(Signal::KILL);
        for expected in ["ran\n", ""] {
            assert_eq!(cli.expect(0, &[&run[..], &["echo ran"]].concat()).stdout, expected);
        }
    }
}

#[test]
fn the_store_is_named_without_its_password() {
    let server = Redis::builder().password("s3cret").start().unwrap();
    let url = format!("redis://:s3cret@{}?prefix=app", server.address());
    let store = format!("redis://{}?prefix=app", server.address());
    for (code, args) in [
        (1, &["inspect", "key"][..]),
        (1, &["inspect", "--json", "key"]),
        (0, &["run", "--verbose", "key", "--", "true"]),
    ] {
        let output = Cli::new(&url).expect(code, args);
        let text = output.stdout + &output.stderr;
        assert!(text.contains(&store) && !text.contains("s3cret"), "{text}");
    }
}

#[test]
fn a_migration_between_the_same_locks_does_not_skip_the_job() {
    let server = Etcd::start().unwrap();
    let url = format!("migrate:etcd://{0}|etcd://{0}?ttl=10s", server.address());
    let output = Cli::new(&url).expect(64, &["run", "--on-busy", "skip", "job", "--", "true"]);
    assert!(output.stderr.contains("the same locks"), "{}", output.stderr);
}

#[test]
fn commands_with_their_own_keys_accept_raw_advisory_names() {
    let server = Postgres::start().unwrap();
    let url = format!("{}?strategy=advisory&names=raw", server.url());
    let service = Service { url: &url, warns: true, work_unit: " bytes of log", ..DEFAULTS };
    doctor(&Cli::new(&url), &service);
    compare(&Cli::new(&url), &service);
}
