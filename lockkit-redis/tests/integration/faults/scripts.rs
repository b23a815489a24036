//! Script cache flushes and cancelled requests.

use conformance_tests::servers::Redis;

use super::*;

/// GEN-08.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_are_reloaded_after_a_script_flush() {
    let server = Redis::start().unwrap();
    let flush_scripts = || drop(run_command(&server, &["SCRIPT", "FLUSH"]));
    let kinds: [Case; 4] = [
        ("exclusive", "", |request| request),
        ("shared", "", Request::shared),
        ("owned", "stored_reentrancy=true", |request| request.owner("me")),
        ("fair", "fair=true", |request| request),
    ];
    for (kind, params, configure) in kinds {
        let lock = client(&server, params);
        let other = client(&server, params);
        let mut events = lock.core().events();
        let request = with_op_timeout(kind, 2_000).ttl(ms(1_800));
        let guard = must_acquire(&lock, configure(request)).await;
        flush_scripts();
        wait_for_event(&mut events, "renewed", renewed).await;
        flush_scripts();
        assert_busy(&other, long_lived(kind).owner("other"), kind).await;
        flush_scripts();
        let waiting = spawn_waiter(&other, long_lived(kind));
        wait_for_subscription(&server, kind).await;
        flush_scripts();
        let holder = lock.inspect(guard.key()).await.unwrap().unwrap();
        assert_eq!(holder.fence, guard.fence(), "{kind}");
        flush_scripts();
        guard.release().await.unwrap();
        let next = within(PROMPTLY, kind, waiting).await.unwrap();
        flush_scripts();
        next.release().await.unwrap();
        let failed = |event: &EventKind| {
            matches!(event, EventKind::RenewalFailed { .. } | EventKind::Unavailable)
        };
        assert_eq!(drain_events(&mut events, failed), 0, "{kind}");
    }
    wait_until_empty(&server).await;
}

/// RED-34.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_to_cancelled_requests_do_not_reach_other_callers() {
    let proxied = Proxied::start();
    proxied.proxy.delay(Toward::Both, ms(2));
    let lock = proxied.client(FAST_POLLS);
    warm_up(&lock).await;
    let mut latencies = Vec::new();
    for _ in 0..9 {
        latencies.push(timed(must_acquire(&lock, long_lived("usual")).await.release()).await.1);
    }
    latencies.sort();
    // The limit adapts to the machine's load, so that both outcomes stay frequent.
    let mut max_micros = u64::try_from(latencies[4].as_micros()).unwrap() * 2;
    let mut cancelled = 0;
    let mut granted = 0;
    for n in 0..200 {
        let acquire = lock.acquire(long_lived(&format!("key{}", n % 10)));
        match tokio::time::timeout(Duration::from_micros(fastrand::u64(0..max_micros)), acquire)
            .await
        {
            Ok(guard) => {
                granted += 1;
                max_micros -= max_micros / 20;
                assert!(stores_claim(&proxied.server, &guard.unwrap()));
            }
            Err(_) => {
                cancelled += 1;
                max_micros += max_micros / 20;
            }
        }
    }
    assert!(cancelled > 20 && granted > 20, "{cancelled} cancelled, {granted} granted");
    let mut last = None;
    for n in 0..40 {
        let guard = must_acquire(&lock, long_lived(&format!("key{}", n % 10))).await;
        assert!(stores_claim(&proxied.server, &guard), "{n}");
        assert!(guard.fence() > last, "{n}: {:?} after {last:?}", guard.fence());
        last = guard.fence();
        guard.release().await.unwrap();
    }
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}
