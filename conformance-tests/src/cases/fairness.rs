//! No client starves on a hot key, whether or not the store has a queue. These cases count grants,
//! so they do not depend on the speed of the machine.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lockkit_core::{Mode, Request};

use crate::cases::case::case_group;
use crate::fixture::check::{must_acquire, release};
use crate::fixture::context::{Client, Test};

case_group! { "fairness";
    looping_clients_share_a_key heavy;
    looping_clients_share_a_permit [Permits] heavy long;
    client_with_queued_tasks_lets_other_clients_in heavy long;
}

const GRANTS: usize = 600;
const HOLD: Duration = Duration::from_millis(3);

async fn looping_clients_share_a_key(t: Test) {
    check_shares(&t, Mode::Exclusive, [1; 4]).await;
}

async fn looping_clients_share_a_permit(t: Test) {
    check_shares(&t, Mode::Permit { limit: NonZeroU32::MIN }, [1; 4]).await;
}

async fn client_with_queued_tasks_lets_other_clients_in(t: Test) {
    check_shares(&t, Mode::Exclusive, [3, 1, 1]).await;
}

/// Runs one client per entry of `tasks`, with that many tasks, until the key has been granted
/// [`GRANTS`] times. Each client must get at least a third of one task's equal share.
async fn check_shares<const N: usize>(t: &Test, mode: Mode, tasks: [usize; N]) {
    let request = t.request_with_mode(&t.key("hot"), mode).timeout(Duration::from_secs(60));
    let total = Arc::new(AtomicUsize::new(0));
    let mut loops = tokio::task::JoinSet::new();
    for (index, client) in t.clients(N).await.into_iter().enumerate() {
        for _ in 0..tasks[index] {
            let (client, request, total) = (client.clone(), request.clone(), total.clone());
            loops.spawn(async move { (index, acquire_in_a_loop(client, request, &total).await) });
        }
    }
    let mut grants = [0; N];
    for (index, count) in loops.join_all().await {
        grants[index] += count;
    }
    let minimum = GRANTS / tasks.iter().sum::<usize>() / 3;
    assert!(
        grants.iter().all(|n| *n >= minimum),
        "a client starved; grants per client: {grants:?}"
    );
}

async fn acquire_in_a_loop(client: Client, request: Request, total: &AtomicUsize) -> usize {
    let mut grants = 0;
    while total.load(Ordering::Relaxed) < GRANTS {
        let guard = must_acquire(&*client, request.clone()).await;
        total.fetch_add(1, Ordering::Relaxed);
        grants += 1;
        tokio::time::sleep(HOLD).await;
        release(&guard).await;
    }
    grants
}
