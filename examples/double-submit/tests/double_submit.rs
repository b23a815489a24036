//! Runs the example on several backends.

#![cfg(test)] // Lets clippy treat helper functions as test code.

use std::process::Command;

/// Places 200 orders and returns the number of charges without and with a lock.
fn charges(url: Option<&str>) -> (u32, u32) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_double-submit"));
    command.env_remove("DOUBLE_SUBMIT_URL").envs(url.map(|url| ("DOUBLE_SUBMIT_URL", url)));
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    let charges_in_row = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    (charges_in_row("no lock"), charges_in_row("lockkit"))
}

fn assert_lock_prevents_double_charges(url: Option<&str>) {
    let (without, with) = charges(url);
    assert!(without > 200, "expected double charges without a lock");
    assert_eq!(with, 200);
}

#[test]
fn on_sqlite() {
    assert_lock_prevents_double_charges(None);
}

#[cfg(feature = "redis")]
#[test]
fn on_redis() {
    let server = conformance_tests::servers::Redis::start().unwrap();
    assert_lock_prevents_double_charges(Some(&format!("redis://{}", server.address())));
}

#[cfg(feature = "etcd")]
#[test]
fn on_etcd() {
    let server = conformance_tests::servers::Etcd::start().unwrap();
    assert_lock_prevents_double_charges(Some(&format!("etcd://{}", server.address())));
}

#[cfg(feature = "postgres")]
#[test]
fn on_postgres() {
    let server = conformance_tests::servers::Postgres::start().unwrap();
    assert_lock_prevents_double_charges(Some(&server.url()));
}
