//! Callers whose tokio runtime cannot drive a connection.

use std::sync::atomic::{AtomicUsize, Ordering};

use lockkit_core::LockExt;
use tokio::runtime::Builder;

use crate::common::server::*;

#[test]
fn a_runtime_without_io_or_timers_causes_no_panic_message() {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        report(panic);
    }));
    for db in Db::start_both() {
        for strategy in STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}"));
            for runtime in [
                Builder::new_current_thread().build(),
                Builder::new_current_thread().enable_io().build(),
                Builder::new_multi_thread().worker_threads(1).enable_time().build(),
            ] {
                runtime.unwrap().block_on(async {
                    lock.acquire(generous_request(KEY)).await.unwrap().release().await.unwrap();
                });
            }
        }
    }
    assert_eq!(PANICS.load(Ordering::Relaxed), 0);
    std::panic::catch_unwind(|| panic!("the application's own panic")).unwrap_err();
    assert_eq!(PANICS.load(Ordering::Relaxed), 1);
}
