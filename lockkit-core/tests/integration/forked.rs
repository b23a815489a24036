//! Processes forked after lockkit's threads have started. A fork copies only the calling thread, so
//! the child could not renew leases.

#![cfg(unix)]

use std::io::{Read, Write};

use fork::{Fork, fork, waitpid};
use lockkit_core::{Error, LockExt, Memory, Result, Token};

#[test]
fn a_forked_child_cannot_acquire() {
    // Forking is not safe while other tests run in the process.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let parent = std::process::id();
    let refused = acquire_fails_after_fork();
    if std::process::id() != parent {
        std::process::exit(i32::from(!refused));
    }
    assert!(refused, "the child's acquire was not rejected");
}

/// The tests enable `uuid/fast-rng`, whose generator state a fork copies.
#[test]
fn forked_processes_draw_different_tokens() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let _seeds_the_generator = uuid::Uuid::new_v4();
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    let Fork::Parent(child) = fork().unwrap() else {
        writer.write_all(Token::new().as_bytes()).unwrap();
        std::process::exit(0);
    };
    assert_eq!(waitpid(child).unwrap(), 0);
    let mut child_token = [0; 16];
    reader.read_exact(&mut child_token).unwrap();
    assert_ne!(Token::new().as_bytes(), &child_token, "both processes drew the same token");
}

/// Returns in both processes. The child reports its own result, and the parent the child's exit
/// status.
fn acquire_fails_after_fork() -> bool {
    acquire().unwrap();
    match fork().unwrap() {
        Fork::Parent(child) => waitpid(child).unwrap() == 0,
        Fork::Child => match acquire() {
            Err(Error::Configuration(failure)) => failure.message().contains("was forked"),
            other => {
                eprintln!("{other:?}");
                false
            }
        },
    }
}

fn acquire() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { Memory::new().acquire("a").await?.release().await })
}
