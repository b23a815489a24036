//! Redisson's read/write lock, which treats a hash without a `mode` field as free.

use conformance_tests::servers::Redis;
use lockkit_core::{DistributedLock, Key, LockExt, Token, Which};

use crate::helpers::single_server::*;

const THREAD: &str = "0b2cd5f2-95ab-4e41-a8ae-19a1c3b31e1d:52";

fn assert_write_locked(server: &Redis) {
    assert_eq!(
        run_command(server, &["HGET", "k", "mode"]).text(),
        "write",
        "Redisson would acquire the lock"
    );
    assert!(run_command(server, &["PTTL", "k"]).number() > Some(0));
}

#[tokio::test]
async fn every_hash_is_write_locked_until_its_last_release() {
    let server = Redis::start().unwrap();
    for (params, request) in [
        ("prefix=&layout=hash", long_lived("k")),
        ("prefix=&layout=hash&fair=true", long_lived("k")),
        ("prefix=&stored_reentrancy=true", long_lived("k").owner("mode")),
        ("prefix=&layout=hash", long_lived("k").owner("job")),
    ] {
        let guard = must_acquire(&client(&server, params), request).await;
        assert_write_locked(&server);
        guard.release().await.unwrap();
        assert!(!exists(&server, "k"));
    }
    for request in [long_lived("k"), long_lived("k").shared()] {
        let client = || client(&server, "prefix=&stored_reentrancy=true");
        let first = must_acquire(&client(), long_lived("k").owner("job")).await;
        let second = must_acquire(&client(), request.owner("job")).await;
        first.release().await.unwrap();
        assert_write_locked(&server);
        second.release().await.unwrap();
        assert!(!exists(&server, "k"));
    }
}

#[tokio::test]
async fn a_hash_that_redisson_holds_is_busy_and_stays_unchanged() {
    let servers = [(); 3].map(|()| Redis::start().unwrap());
    let [a, b, c] = servers.each_ref().map(Redis::address);
    for (mode, field) in [("read", THREAD.to_owned()), ("write", format!("{THREAD}:write"))] {
        for server in &servers {
            run_command(server, &["DEL", "k"]);
            run_command(server, &["HSET", "k", "mode", mode, &field, "1"]);
            run_command(server, &["PEXPIRE", "k", "600000"]);
        }
        let stored =
            || (dump(&servers[0], "k"), run_command(&servers[0], &["PEXPIRETIME", "k"]).number());
        let before = stored();
        for url in [
            format!("redis://{a}?prefix="),
            format!("redis://{a}?prefix=&stored_reentrancy=true"),
            format!("redis://{a}?prefix=&layout=hash&fair=true"),
            format!("redlock://{a},{b},{c}?prefix="),
        ] {
            let lock = client_at(&url);
            for request in
                [long_lived("k"), long_lived("k").shared(), long_lived("k").owner(THREAD)]
            {
                assert_busy(&lock, request.clone(), &url).await;
                let brief = request.timeout(std::time::Duration::from_millis(30));
                lock.acquire(brief).await.unwrap_err();
            }
            let key = Key::new("k").unwrap();
            assert!(!lock.force_release(&key, Which::Token(Token::new())).await.unwrap());
            lock.close(TEST_TIMEOUT).await;
            assert_eq!(stored(), before, "{mode}: {url}");
        }
    }
}
