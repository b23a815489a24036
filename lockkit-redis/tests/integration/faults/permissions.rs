//! ACL users with minimal or insufficient permissions, and password handling.

use std::num::NonZeroU32;

use conformance_tests::eventually;
use conformance_tests::servers::Redis;
use lockkit_core::{JobOutcome, Key, LockExt, Which};

use super::*;
use crate::helpers::run_daily_job;

/// The commands that docs/backends/redis.md requires, except `select`.
pub(crate) fn documented_commands() -> Vec<&'static str> {
    let docs = include_str!("../../../../docs/backends/redis.md")
        .split("commands `select ")
        .nth(1)
        .unwrap();
    docs.split('`').next().unwrap().split_whitespace().collect()
}

/// RED-41: every key and channel has the prefix.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_restricted_to_the_prefix_can_use_every_operation() {
    let server = Redis::builder()
        .user("app on >pw ~lockkit:* &lockkit:* +@all -@dangerous -@admin")
        .start()
        .unwrap();
    let url = |params: &str| format!("redis://app:pw@{}/0?{SLOW_POLLS}&{params}", server.address());
    for params in ["stored_reentrancy=true", "fair=true&stored_reentrancy=true"] {
        let lock = client_at(&url(params));
        let other = client_at(&url(params));
        lock.ping().await.unwrap();
        let two = NonZeroU32::new(2).unwrap();
        let kinds: [(&str, &dyn Fn(Request) -> Request); 5] = [
            ("exclusive", &|request| request),
            ("owned", &|request: Request| request.owner("me")),
            ("shared", &Request::shared),
            ("permit", &move |request: Request| request.permit(two)),
            ("lingering", &|request: Request| request.min_hold(ms(50))),
        ];
        for (kind, configure) in kinds {
            let kind = &*format!("{kind}:{}", params.len());
            let mut events = lock.core().events();
            let request = with_op_timeout(kind, 2_000).ttl(ms(1_500));
            let guard = must_acquire(&lock, configure(request)).await;
            let _second = match kind {
                kind if kind.starts_with("permit") => {
                    Some(must_acquire(&other, configure(long_lived(kind))).await)
                }
                _ => None,
            };
            wait_for_event(&mut events, "renewed", renewed).await;
            // Build a request that has a compatible mode but must wait.
            let next = if kind.starts_with("permit") {
                configure(long_lived(kind))
            } else {
                long_lived(kind)
            };
            assert_busy(&other, next.clone(), kind).await;
            let waiting = spawn_waiter(&other, next);
            wait_for_subscription(&server, kind).await;
            assert!(lock.inspect(guard.key()).await.unwrap().is_some());
            guard.release().await.unwrap();
            let guard = within(PROMPTLY, kind, waiting).await.unwrap();
            assert!(lock.force_release(guard.key(), Which::Token(guard.token())).await.unwrap());
            let _ = guard.release().await;
        }
        assert!(lock.core().warnings().is_empty(), "{:?}", lock.core().warnings());
    }
    wait_until_empty(&server).await;
    // The ACL log also shows denials that the client did not report. `INFO` is optional, so ignore
    // it.
    let denied = run_command(&server, &["ACL", "LOG"]);
    let denied = denied.members().iter().map(|entry| entry.texts()[7].clone());
    assert_eq!(denied.filter(|what| what != "info").collect::<Vec<_>>(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_permissions_suffice_for_jobs_and_resumes() {
    let commands: String = documented_commands().iter().map(|c| format!(" +{c}")).collect();
    let user = format!("app on >pw ~lockkit:* &lockkit:*{commands}");
    let server = Redis::builder().user(&user).start().unwrap();
    let connect = |params| client_at(&format!("redis://app:pw@{}?{params}", server.address()));
    for lock in ["", "layout=hash"].map(connect) {
        assert_eq!(run_daily_job(&lock, "job").await.unwrap(), JobOutcome::Ran(()));
        let again = run_daily_job(&lock, "job").await.unwrap();
        assert!(matches!(again, JobOutcome::AlreadyDone { .. }), "{again:?}");
        for existed in [true, false] {
            assert_eq!(lock.forget_job(&Key::new("job").unwrap()).await.unwrap(), existed);
        }
        for request in [long_lived("key"), long_lived("key").shared()] {
            let ticket = must_acquire(&lock, request).await.detach().await.unwrap();
            lock.resume(&ticket).await.unwrap().release().await.unwrap();
        }
    }
    wait_until_empty(&server).await;
    let lock = connect("");
    assert!(matches!(lock.administer().list_watermarks("").await, Err(Error::Permission(_))));
    run_command(&server, &["ACL", "SETUSER", "app", "+scan"]);
    assert_eq!(lock.administer().list_watermarks("").await.unwrap(), []);
}

/// A missing permission must not stay hidden until the first release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_permission_is_detected_on_connect() {
    let server = Redis::builder()
        .user("publish on >pw ~lockkit:* &lockkit:* +@all -publish")
        .user("evalsha on >pw ~lockkit:* &lockkit:* +@all -evalsha")
        .user("eval on >pw ~lockkit:* &lockkit:* +@all -eval")
        .user("set on >pw ~lockkit:* &lockkit:* +@all -set")
        .user("get on >pw ~lockkit:* &lockkit:* +@all -get")
        .user("del on >pw ~lockkit:* &lockkit:* +@all -del")
        .user("time on >pw ~lockkit:* &lockkit:* +@all -time")
        .user("keys on >pw ~other:* &lockkit:* +@all")
        .user("channels on >pw ~lockkit:* &other:* +@all")
        .user("select on >pw ~lockkit:* &lockkit:* +@all -select")
        .user("wait on >pw ~lockkit:* &lockkit:* +@all -wait")
        .start()
        .unwrap();
    let users = ["publish", "evalsha", "eval", "set", "get", "del", "time", "keys", "channels"];
    let users = users.into_iter().map(|user| (user, "0"));
    let option_dependent = [("select", "1"), ("wait", "0?wait_replicas=1")];
    for (user, rest) in users.chain(option_dependent) {
        run_command(&server, &["SCRIPT", "FLUSH"]);
        let lock = client_at(&format!("redis://{user}:pw@{}/{rest}", server.address()));
        match within(PROMPTLY, user, lock.ping()).await {
            Err(Error::Permission(failure)) => {
                let text = failure.to_string();
                assert!(text.contains("denied a permission that locks require"), "{user}: {text}");
            }
            other => panic!("{user}: expected a permission error: {other:?}"),
        }
    }
    wait_until_empty(&server).await;
}

/// Denies each command that docs/backends/redis.md requires, one at a time. Other tests cover `select`
/// (needed only for a non-default database) and `subscribe` (causes only a warning).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_denied_command_is_detected_on_connect() {
    let listed = documented_commands();
    let unused = ["subscribe", "unsubscribe", "ping"];
    let needed = || listed.iter().filter(|command| !unused.contains(command));
    assert!(needed().count() > 20, "{listed:?}");
    let user_without = |omitted: &str| {
        let rest: String =
            listed.iter().filter(|c| **c != omitted).map(|c| format!(" +{c}")).collect();
        format!("no{omitted} on >pw ~lockkit:* &lockkit:*{rest}")
    };
    let builder = needed()
        .fold(Redis::builder().user(&user_without("-denials")), |builder, command| {
            builder.user(&user_without(command))
        });
    let server = builder.start().unwrap();
    let url = |omitted: &str| format!("redis://no{omitted}:pw@{}/0?fair=true", server.address());
    client_at(&url("-denials")).ping().await.unwrap();
    let mut undetected = Vec::new();
    for command in needed() {
        run_command(&server, &["SCRIPT", "FLUSH"]);
        match client_at(&url(command)).ping().await {
            Err(Error::Permission(_)) => {}
            Err(other) => panic!("{command}: {other}"),
            Ok(()) => undetected.push(*command),
        }
    }
    assert_eq!(undetected, Vec::<&str>::new());
    eventually(Duration::from_secs(3), &format!("{:?}", keys(&server)), || {
        keys(&server).is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_without_subscribe_permission_polls_and_warns() {
    let server =
        Redis::builder().user("app on >pw ~lockkit:* &lockkit:* +@all -subscribe").start().unwrap();
    let lock = client_at(&format!("redis://app:pw@{}/0", server.address()));
    let holder = client_at(&format!("redis://app:pw@{}/0", server.address()));
    let guard = must_acquire(&holder, long_lived("key")).await;
    let waiting = spawn_waiter(&lock, long_lived("key"));
    eventually(TEST_TIMEOUT, "a warning", || !lock.core().warnings().is_empty()).await;
    let warning = &lock.core().warnings()[0];
    assert!(warning.contains("release notifications was denied"), "{warning}");
    guard.release().await.unwrap();
    drop(within(MAX_POLL + PROMPTLY, "the waiter acquires by polling", waiting).await.unwrap());
}

/// GEN-35.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_with_special_characters_work_and_are_redacted() {
    const PASSWORD: &str = "p@ss/w#r=d%3D?";
    const ENCODED: &str = "p%40ss%2Fw%23r%3Dd%253D%3F";
    let server = Redis::builder()
        .user(&format!("me:too on >{PASSWORD} ~lockkit:* &lockkit:* +@all"))
        .start()
        .unwrap();
    let address = server.address();
    for (valid, url) in [
        (true, format!("redis://me%3Atoo:{ENCODED}@{address}/0")),
        (true, format!("redis://{address}/0?username=me%3Atoo&password={ENCODED}")),
        // Wrong passwords: one is double-encoded, and one has an extra character.
        (false, format!("redis://me%3Atoo:p%2540ss%2Fw%23r%3Dd%253D%3F@{address}/0")),
        (false, format!("redis://{address}/0?username=me%3Atoo&password={ENCODED}x")),
    ] {
        let lock = client_at(&url);
        let output = match lock.acquire(long_lived("key")).await {
            Ok(guard) => {
                assert!(valid, "a wrong password was accepted");
                let output = format!("{guard:?} {lock:?} {:?}", lock.core());
                guard.release().await.unwrap();
                output
            }
            Err(error) => {
                assert!(!valid, "{error}");
                assert!(matches!(error, Error::Permission(_)), "{error}");
                let sources =
                    std::iter::successors(Some(&error as &dyn std::error::Error), |error| {
                        error.source()
                    });
                let sources: Vec<_> = sources.map(|e| format!("{e} {e:?}")).collect();
                format!("{sources:?} {lock:?}")
            }
        };
        for secret in ["p@ss", "d%3D", "p%40ss", "p%2540ss", "w#r"] {
            assert!(!output.contains(secret), "{secret} in {output}");
        }
    }
    // A password that is not correctly percent-encoded makes the URL ambiguous.
    for url in [
        format!("redis://me:too:{PASSWORD}@{address}/0"),
        format!("redis://me:{PASSWORD}@{address}/0"),
        format!("redis://{address}/0?username=me&password=p%zz"),
    ] {
        let error = lockkit_core::url::ConnectUrl::parse(&url)
            .and_then(|url| RedisLock::from_url(&url))
            .expect_err("the password is not percent-encoded");
        let output = format!("{error} {error:#?}");
        assert!(matches!(error, Error::Configuration(_)) && output.contains('%'), "{output}");
        assert!(!output.contains("p@ss") && !output.contains("w#r"), "{output}");
    }
}
