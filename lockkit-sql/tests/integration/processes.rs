//! Several processes sharing one SQLite file. Each child process runs the `child` test.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::common::*;
use conformance_tests::is_on_time;
use lockkit_core::{DistributedLock, LockExt, Request, Settings};
use lockkit_sql::SqliteLock;

const ROLE: &str = "LOCKKIT_TEST_ROLE";
const PATH: &str = "LOCKKIT_TEST_PATH";

/// How long the processes contend for the key.
const CONTENTION: Duration = Duration::from_secs(3);

/// A process continues after [`CONTENTION`] until it has had the key this often.
const MIN_GRANTS: usize = 13;

fn start(role: &str, path: &Path) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["processes::child", "--exact", "--ignored", "--nocapture"])
        .env(ROLE, role)
        .env(PATH, path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

fn wait_for(child: &mut Child, expected: &str) {
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    assert!(
        lines.any(|line| line.unwrap().contains(expected)),
        "the child never printed {expected}"
    );
}

/// Plays the role named by the environment variable [`ROLE`].
#[tokio::test]
#[ignore = "not applicable: entry point of a child process"]
async fn child() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let path = PathBuf::from(std::env::var_os(PATH).unwrap());
    let mut settings = Settings::default();
    settings.op_timeout = Some(Duration::from_secs(20));
    let lock = SqliteLock::open(&path, settings).unwrap();
    match role.as_str() {
        "once" => {
            // `ping` is not retried, so it exposes any error from creating the file concurrently.
            lock.ping().await.unwrap();
            run_critical_section(&lock, &path).await;
        }
        "loop" => {
            let start = Instant::now();
            let mut grants = 0;
            while start.elapsed() < CONTENTION || grants < MIN_GRANTS {
                run_critical_section(&lock, &path).await;
                grants += 1;
            }
            println!("{grants} grants");
        }
        "hold-short-ttl" | "hold-long-ttl" => {
            let ttl = if role == "hold-short-ttl" { 2 } else { 30 };
            let request = Request::new("a").ttl(Duration::from_secs(ttl));
            let guard = lock.acquire(request).await.unwrap();
            println!("held");
            let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next());
            let _ = line.await;
            guard.release().await.unwrap();
            println!("released");
        }
        other => panic!("unknown role {other}"),
    }
}

/// Acquires the lock and logs its fencing token. An exclusively created file detects a second
/// holder.
async fn run_critical_section(lock: &SqliteLock, path: &Path) {
    let request = Request::new("a").timeout(Duration::from_secs(60));
    let guard = lock.acquire(request).await.unwrap();
    let marker = path.with_extension("mark");
    OpenOptions::new().write(true).create_new(true).open(&marker).expect("two holders");
    let mut log =
        OpenOptions::new().create(true).append(true).open(path.with_extension("log")).unwrap();
    writeln!(log, "{}", guard.fence().unwrap()).unwrap();
    std::fs::remove_file(&marker).unwrap();
    guard.release().await.unwrap();
}

fn fences(path: &Path) -> Vec<u64> {
    let log = std::fs::read_to_string(path.with_extension("log")).unwrap();
    log.lines().map(|line| line.parse().unwrap()).collect()
}

fn run_all(role: &str, count: usize, path: &Path) -> Vec<u64> {
    let children: Vec<_> = (0..count).map(|_| start(role, path)).collect();
    for child in children {
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
    fences(path)
}

#[test]
fn twenty_processes_create_one_file_at_once() {
    for _ in 0..3 {
        let file = TempDb::new();
        let fences = run_all("once", 20, &file.path);
        assert_eq!(fences.len(), 20);
        assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
    }
}

#[test]
fn eight_processes_contend_without_an_error() {
    let file = TempDb::new();
    let start = Instant::now();
    let fences = run_all("loop", 8, &file.path);
    let took = start.elapsed();
    assert!(is_on_time(took, CONTENTION + Duration::from_secs(1)), "{took:?}");
    assert!(fences.len() > 100, "{}", fences.len());
    assert!(fences.is_sorted_by(|a, b| a < b));
    println!("{} grants", fences.len());
}

#[tokio::test]
async fn a_killed_process_frees_its_key_within_its_ttl() {
    let file = TempDb::new();
    let mut holder = start("hold-short-ttl", &file.path);
    wait_for(&mut holder, "held");
    let lock = file.lock();
    assert!(lock.try_acquire("a").await.unwrap().is_none());
    holder.kill().unwrap();
    let killed = Instant::now();
    let guard = lock.acquire(Request::new("a").timeout(Duration::from_secs(20))).await.unwrap();
    let took = killed.elapsed();
    assert!(is_on_time(took, Duration::from_millis(3200)), "{took:?}");
    guard.release().await.unwrap();
    holder.wait().unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_release_in_another_process_wakes_the_waiter() {
    let file = TempDb::new();
    let mut holder = start("hold-long-ttl", &file.path);
    wait_for(&mut holder, "held");
    let mut settings = Settings::default();
    settings.poll = (Duration::from_secs(60), Duration::from_secs(60));
    let lock = SqliteLock::open(&file.path, settings).unwrap();
    // The poll interval and the 30 s lease outlast the timeout, so neither can wake the waiter.
    let waiter = tokio::spawn(async move {
        let guard = lock.acquire(Request::new("a").timeout(Duration::from_secs(20))).await.unwrap();
        let woken = Instant::now();
        guard.release().await.unwrap();
        woken
    });
    tokio::time::sleep(Duration::from_millis(1500)).await;
    holder.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    let sent = Instant::now();
    let woken = waiter.await.unwrap();
    let took = woken.saturating_duration_since(sent);
    assert!(is_on_time(took, Duration::from_millis(1500)), "{took:?}");
    assert!(holder.wait().unwrap().success());
}
