//! Runs the example with its own configuration file, and with other URLs in it.

#![cfg(test)] // Lets clippy treat helper functions as test code.

use std::process::{Command, Output};

use conformance_tests::servers::{Postgres, Redis};

/// Runs the shop with the stores `cache` and `stock` in place of the file's.
fn run(cache: &str, stock: impl FnOnce(&std::path::Path) -> String) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let config = include_str!("../lockkit.toml")
        .replace("\"memory:\"", &format!("'{cache}'"))
        .replace("\"sqlite:/tmp/shop-locks.db\"", &format!("'{}'", stock(folder.path())));
    let path = folder.path().join("lockkit.toml");
    std::fs::write(&path, config).unwrap();
    Command::new(env!("CARGO_BIN_EXE_shop")).arg(path).output().unwrap()
}

fn assert_balanced(output: &Output) {
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    let figures: Vec<_> = text.lines().filter_map(|line| line.split(' ').next_back()).collect();
    assert_eq!(figures, ["100", "0", "2500", "30000", "1"], "{text}");
}

#[test]
fn without_servers() {
    assert_balanced(&run("memory:", |folder| format!("sqlite:{}/locks.db", folder.display())));
}

#[test]
fn on_redis_and_postgres() {
    let redis = Redis::start().unwrap();
    let postgres = Postgres::start().unwrap();
    assert_balanced(&run(&format!("redis://{}", redis.address()), |_| postgres.url()));
}

#[test]
fn an_ap_store_is_refused_for_the_stock() {
    let output = run("memory:", |_| "redis://127.0.0.1:1".to_owned());
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && message.contains("the lock `stock`"), "{message}");
    assert!(message.contains("has no"), "{message}");
}
