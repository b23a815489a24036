//! Semaphores with the `for-update` strategy, which locks one row per permit.

use std::num::NonZeroU32;

use lockkit_core::{Error, LockExt, Request};

use super::helpers::request;
use crate::common::server::{Db, contended_request};

const STRATEGY: &str = "strategy=for-update";

fn permit(limit: u32) -> Request {
    request().permit(NonZeroU32::new(limit).unwrap())
}

/// The sweep deletes rows unused for a day, even while other rows of the same key are locked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_permit_rows_are_recreated() {
    for server in Db::start_both() {
        let client = server.client(STRATEGY);
        let first = client.acquire(permit(3)).await.unwrap();
        for part in 2..=4 {
            server.delete_unless_locked(part);
        }
        let second = client.try_acquire(permit(3)).await.unwrap().expect("two permits are free");
        let third = client.try_acquire(permit(3)).await.unwrap().expect("one permit is free");
        assert!(client.try_acquire(permit(3)).await.unwrap().is_none(), "exceeded the limit");
        for guard in [first, second, third] {
            guard.release().await.unwrap();
        }
    }
}

/// The keys are new, so the tasks race to insert the permit rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_users_all_get_a_permit() {
    const TASKS: u32 = 6;
    for server in Db::start_both() {
        let clients = [0; 2].map(|_| server.client(&format!("{STRATEGY}&pool={TASKS}")));
        for round in 0..10 {
            let limit = NonZeroU32::new(TASKS).unwrap();
            let acquires = (0..TASKS).map(|n| {
                let request = contended_request(&format!("new:{round}")).permit(limit);
                tokio::spawn(clients[n as usize % 2].try_acquire(request))
            });
            let mut guards = Vec::new();
            for acquire in acquires.collect::<Vec<_>>() {
                guards
                    .push(acquire.await.unwrap().unwrap().expect("every task should get a permit"));
            }
            for guard in guards {
                guard.release().await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_permit_limit_above_1000_is_rejected() {
    for server in Db::start_both() {
        let error = server.client(STRATEGY).acquire(permit(1001)).await.unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{error:?}");
        assert!(error.to_string().contains("1000"), "{error}");
    }
}
