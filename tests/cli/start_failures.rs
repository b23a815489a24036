//! Whatever keeps a command from starting, its machine does not block the machines that can run it.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;

use crate::sandbox::{Job, Sandbox, wait_until};

const MIN_HOLD: [&str; 2] = ["--min-hold", "1h"];

fn write_program(sandbox: &Sandbox, name: &str, content: &[u8]) {
    // Another test's child could inherit a descriptor for writing, which would prevent `exec`.
    fs::write(sandbox.path("content"), content).unwrap();
    let mut copy = std::process::Command::new("cp");
    assert!(copy.args([sandbox.path("content"), sandbox.path(name)]).status().unwrap().success());
    fs::set_permissions(sandbox.path(name), fs::Permissions::from_mode(0o755)).unwrap();
}

fn start(sandbox: &Sandbox, flags: &[&str], command: &str) -> Job {
    let url = sandbox.url();
    let args = [&["run", "--url", &url], flags, &["key", "--", command]].concat();
    sandbox.start(&mut sandbox.lockkit(&args))
}

/// A reader would keep an exclusive claim, which others take for a run, from recording the failure.
#[test]
fn a_job_that_cannot_start_takes_no_exclusive_lock() {
    let sandbox = Sandbox::new();
    let _reader = sandbox.run(&["--shared"], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    write_program(&sandbox, "inner", b"#!/no/such/interpreter\n");
    let mut programs = vec![
        (b"#!/no/such/interpreter\n".to_vec(), 127, "its interpreter /no/such/interpreter"),
        (b"#! /usr/bin/env no-such-python\n".to_vec(), 127, "its interpreter no-such-python"),
        (b"#!/bin/sh\r\n".to_vec(), 127, "its interpreter /bin/sh"),
        (b"#!./inner\n".to_vec(), 127, "its interpreter /no/such/interpreter"),
        (b"#!/etc/passwd\n".to_vec(), 126, "Permission denied"),
    ];
    if cfg!(target_os = "linux") {
        let mut binary = fs::read("/bin/sh").unwrap();
        programs.push((binary[..100].to_vec(), 126, "Exec format error"));
        let loader = binary.windows(4).position(|bytes| bytes == b"/ld-").unwrap();
        binary[loader + 1] = b'X';
        programs.push((binary, 127, "its loader"));
    }
    for (content, code, cause) in programs {
        write_program(&sandbox, "program", &content);
        let output = start(&sandbox, &["--once-per", "1d"], "./program").wait();
        assert!(output.code == Some(code) && output.stderr.contains(cause), "{cause}: {output:?}");
        assert_eq!(output.stderr.lines().count(), 1, "not recorded: {output:?}");
    }
}

#[test]
fn a_command_that_has_started_keeps_its_min_hold_whatever_its_exit_code() {
    for (content, code) in [
        ("#!/bin/sh\nexit 126\n", 126),
        ("#!/usr/bin/env sh\nexec no-such-command\n", 127),
        ("#!/usr/bin/env -S NAME=value sh -e\nexit 3\n", 3),
        ("exit 4\n\0", 4),
    ] {
        let sandbox = Sandbox::new();
        write_program(&sandbox, "program", content.as_bytes());
        assert_eq!(start(&sandbox, &MIN_HOLD, "./program").wait().code, Some(code), "{content}");
        assert_eq!(sandbox.run(&["--no-wait"], "true").wait().code, Some(75), "{content}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_binary_of_an_unknown_format_keeps_no_min_hold() {
    let sandbox = Sandbox::new();
    write_program(&sandbox, "program", b"\x01\x02\0 unknown\n");
    let output = start(&sandbox, &MIN_HOLD, "./program").wait();
    assert!(output.code == Some(126) && output.stderr.contains("Exec format error"), "{output:?}");
    assert_eq!(sandbox.run(&["--no-wait"], "true").wait().code, Some(0));
}

#[test]
#[cfg(target_os = "linux")]
fn a_command_that_disappears_during_the_wait_keeps_no_min_hold() {
    let sandbox = Sandbox::new();
    write_program(&sandbox, "program", b"#!/bin/sh\n");
    let holder = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    let waiter = start(&sandbox, &["--min-hold", "1h", "--heartbeat", "10ms"], "./program");
    wait_until("it waits", || waiter.stderr().contains("waiting for"));
    fs::remove_file(sandbox.path("program")).unwrap();
    holder.signal(Signal::TERM);
    assert_eq!(waiter.wait().code, Some(127));
    assert_eq!(sandbox.claims(), 0, "the key is still locked");
}
