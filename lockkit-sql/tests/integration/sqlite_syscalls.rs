//! The system calls that the SQLite backend makes, observed with `strace`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, EventKind, LockExt, Request};
use lockkit_sql::SqliteLock;
use sqlx::Executor;

use crate::common::*;

const DIRECTORY: &str = "LOCKKIT_TEST_TRACED_DIRECTORY";

/// In the traced process, the directory for its databases.
fn traced_directory() -> Option<PathBuf> {
    std::env::var_os(DIRECTORY).map(PathBuf::from)
}

/// Runs the calling test again under `strace`. Each line of the result starts with a thread id.
fn trace() -> String {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let databases = dir.path().join("databases");
    std::fs::create_dir_all(databases.join("corrupt")).unwrap();
    for strategy in ["table", "version"] {
        std::fs::write(databases.join("corrupt").join(strategy), [b'x'; 4096]).unwrap();
    }
    let output = Command::new("strace")
        .args(["-f", "-y", "-e", "trace=%file,close,fsync,fdatasync,pwrite64", "-o"])
        .args([&log, &std::env::current_exe().unwrap()])
        .args([std::thread::current().name().unwrap(), "--exact", "--include-ignored"])
        .env(DIRECTORY, databases)
        .output()
        .expect("this test needs `strace`");
    assert!(output.status.success(), "{output:?}");
    std::fs::read_to_string(log).unwrap()
}

/// Leaves a line with `name` in the trace.
fn mark(name: &str) {
    let _ = std::fs::metadata(name);
}

fn open(dir: &Path, strategy: &str) -> SqliteLock {
    let url = format!("sqlite:{}/{strategy}?strategy={strategy}&timeout=30s", dir.display());
    SqliteLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

async fn use_every_operation(dir: &Path, strategy: &str) {
    let lock = open(dir, strategy);
    let other = open(dir, strategy);
    let mark_background_thread = async {
        mark("must-not-block");
        Ok(())
    };
    lock.core().run(mark_background_thread).await.unwrap();
    lock.ping().await.unwrap();
    let mut events = lock.core().events();
    let guard = lock.acquire(Request::new("k").ttl(Duration::from_secs(3))).await.unwrap();
    let waiter = tokio::spawn(other.acquire(Request::new("k").min_hold(OP_TIMEOUT)));
    while guard.is_held() && !matches!(events.recv().await.unwrap().kind, EventKind::Renewed) {}
    lock.list("", None).await.unwrap();
    drop(guard);
    waiter.await.unwrap().unwrap().release().await.unwrap();
    other.close(OP_TIMEOUT).await;
    lock.close(OP_TIMEOUT).await;
    open(&dir.join("missing"), strategy).ping().await.unwrap_err();
    // sqlx closes a connection whose set-up fails. Which thread does that is a race.
    let corrupt = open(&dir.join("corrupt"), strategy);
    for _ in 0..100 {
        corrupt.ping().await.unwrap_err();
    }
}

#[tokio::test]
#[ignore = "full tier: disk"]
async fn the_background_runtime_never_waits_for_the_file_system() {
    if let Some(dir) = traced_directory() {
        // A caller polls its request under a mutex that the background runtime also takes.
        mark("must-not-block");
        tokio::join!(use_every_operation(&dir, "table"), use_every_operation(&dir, "version"));
        return;
    }
    let trace = trace();
    let calls = |text| trace.lines().filter(move |line| line.contains(text));
    let threads: Vec<_> = calls("must-not-block").map(|line| line.split(' ').next()).collect();
    assert_eq!(threads.len(), 3);
    let blocking = calls("/databases").filter(|line| threads.contains(&line.split(' ').next()));
    let blocking: Vec<_> = blocking.collect();
    assert!(blocking.is_empty(), "blocking calls:\n{}", blocking.join("\n"));
}

/// The first grant after a reboot skips a fixed number of tokens. A larger step must be synced, or
/// a power failure could cause tokens to be reused.
#[tokio::test]
#[ignore = "full tier: disk"]
async fn only_a_large_step_of_the_fencing_token_waits_for_the_disk() {
    if let Some(dir) = traced_directory() {
        for (strategy, rewind) in [
            ("table", "UPDATE sqlite_sequence SET seq = 1; UPDATE lockkit_claims SET id = 1"),
            ("version", "UPDATE lockkit_versions SET version = 1"),
        ] {
            let first = open(&dir, strategy);
            let second = open(&dir, strategy);
            first.acquire("k").await.unwrap().release().await.unwrap();
            let mut connection = raw(&dir.join(strategy)).await;
            connection.execute(rewind).await.unwrap();
            mark("section");
            for _ in 0..20 {
                second.acquire("k").await.unwrap().release().await.unwrap();
            }
            mark("section");
        }
        return;
    }
    let trace = trace();
    let sections: Vec<_> = trace.split(r#""section""#).collect();
    for section in [sections[1], sections[3]] {
        let syncs = section.matches("sync(").count();
        assert!((1..10).contains(&syncs), "{syncs} syncs in 20 grants");
    }
}
