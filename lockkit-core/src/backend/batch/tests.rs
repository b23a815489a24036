use std::task::{Context, Waker};

use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::*;

const LIMIT: Duration = Duration::from_secs(9);
const ACQUIRE: BatchKind = BatchKind::Acquire(LIMIT);

/// Confirms each key with its own name, except `busy`. The keys `lost`, `denied`, `short` and `panic`
/// make the whole batch fail.
struct Store {
    /// The keys of each batch, joined with commas.
    batches: Mutex<Vec<String>>,
    /// Each response takes one permit.
    responses: Semaphore,
}

impl Batch for Store {
    type Item = &'static str;
    type Confirmation = &'static str;
    type Code = ();
    const MAX_LEN: usize = 4;
    const MAX_IN_FLIGHT: usize = 1;
    const KEEPS_ORDER: bool = true;

    async fn send(
        &self,
        _: BatchKind,
        keys: Vec<&'static str>,
        _: Deadline,
    ) -> Result<Vec<BatchedBy<Self>>, BackendError<()>> {
        self.batches.lock().push(keys.join(","));
        self.responses.acquire().await.unwrap().forget();
        assert!(!keys.contains(&"panic"), "intentional panic");
        if keys.contains(&"lost") {
            return Err(BackendError::unknown("no response"));
        }
        if keys.contains(&"denied") {
            return Err(BackendError::rejected("denied"));
        }
        let result = |key| if key == "busy" { Batched::Unsettled } else { Batched::Confirmed(key) };
        Ok(keys.into_iter().filter(|key| *key != "short").map(result).collect())
    }
}

fn batcher(responses: usize) -> Arc<Batcher<Store>> {
    let store = Store { batches: Mutex::default(), responses: Semaphore::new(responses) };
    Batcher::new(store, BatchCounter::default())
}

fn spawn(batcher: &Arc<Batcher<Store>>, kind: BatchKind, key: &'static str) -> JoinHandle<String> {
    let pending = Arc::clone(batcher).begin();
    tokio::spawn(async move {
        let name = Key::new(key).unwrap();
        match pending.submit(kind, &name, key, Deadline::new(LIMIT, LIMIT)).await {
            Batched::Confirmed(key) => key.to_owned(),
            Batched::Unsettled => "alone".to_owned(),
            Batched::Unknown(_) => "unknown".to_owned(),
        }
    })
}

async fn results(tasks: impl IntoIterator<Item = JoinHandle<String>>) -> String {
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.unwrap_or_else(|_| "ended".to_owned()));
    }
    results.join(" ")
}

async fn acquire_all<const N: usize>(keys: [&'static str; N]) -> (String, Vec<String>) {
    let batcher = batcher(N);
    let results = results(keys.map(|key| spawn(&batcher, ACQUIRE, key))).await;
    (results, batches(&batcher))
}

fn batches(batcher: &Batcher<Store>) -> Vec<String> {
    batcher.store.batches.lock().clone()
}

/// With paused time, returns once no task can make progress.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

#[test]
fn only_a_request_among_many_joins_a_batch() {
    let batcher = batcher(0);
    let pending = [(); 5].map(|()| Arc::clone(&batcher).begin());
    assert_eq!(pending.each_ref().map(Pending::should_batch), [false, false, false, false, true]);
    assert!(!while_dropping_guard(|| Arc::clone(&batcher).begin()).should_batch());
    assert!(Arc::clone(&batcher).begin().should_batch());
    drop(pending);
    assert!(!batcher.begin().should_batch());
}

#[tokio::test(start_paused = true)]
async fn each_member_gets_its_own_result_and_a_key_is_sent_once() {
    let (results, batches) = acquire_all(["a", "busy", "a", "b", "c", "d"]).await;
    assert_eq!(results, "a alone alone b c d");
    assert_eq!(batches, ["a,busy,b,c", "d"]);
}

#[tokio::test(start_paused = true)]
async fn only_a_batch_without_effect_lets_its_members_go_individually() {
    assert_eq!(acquire_all(["a", "denied"]).await.0, "alone alone");
    assert_eq!(acquire_all(["a", "lost"]).await.0, "unknown unknown");
    assert_eq!(acquire_all(["short", "a"]).await.0, "unknown unknown");
    assert_eq!(
        acquire_all(["a", "b", "c", "panic", "d"]).await.0,
        "ended unknown unknown unknown d"
    );
}

#[tokio::test(start_paused = true)]
async fn kinds_are_not_mixed() {
    let batcher = batcher(3);
    let longer = BatchKind::Acquire(LIMIT * 2);
    let requests = [(ACQUIRE, "a"), (BatchKind::Release, "b"), (longer, "c"), (ACQUIRE, "d")];
    assert_eq!(results(requests.map(|(kind, key)| spawn(&batcher, kind, key))).await, "a b c d");
    assert_eq!(batches(&batcher), ["a,d", "b", "c"]);
    assert_eq!(batcher.counter.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn cancelled_members_are_not_sent_and_a_cancelled_leader_stops_nobody() {
    let batcher = batcher(0);
    let sent = ["a", "b"].map(|key| spawn(&batcher, ACQUIRE, key));
    settle().await;
    let queued = ["c", "d", "e", "f"].map(|key| spawn(&batcher, ACQUIRE, key));
    settle().await;
    for task in [&sent[0], &queued[0], &queued[2]] {
        task.abort();
    }
    settle().await;
    batcher.store.responses.add_permits(2);
    assert_eq!(results(sent.into_iter().chain(queued)).await, "ended b ended d ended f");
    assert_eq!(batches(&batcher), ["a,b", "d,f"]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cancelled_while_it_gathers_is_replaced() {
    let batcher = batcher(1);
    let pending = Arc::clone(&batcher).begin();
    let key = Key::new("a").unwrap();
    let mut leader = Box::pin(pending.submit(ACQUIRE, &key, "a", Deadline::new(LIMIT, LIMIT)));
    assert!(leader.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let follower = spawn(&batcher, ACQUIRE, "b");
    settle().await;
    drop(leader);
    assert_eq!(results([follower]).await, "b");
    assert_eq!(batches(&batcher), ["b"]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_handed_off_does_not_wait_for_a_stalled_batch() {
    let batcher = batcher(0);
    let _stalled = spawn(&batcher, ACQUIRE, "a");
    settle().await;
    let _queued = spawn(&batcher, ACQUIRE, "b");
    settle().await;
    assert_eq!(batches(&batcher), ["a"]);

    let background = crate::runtime::background::get_or_start().unwrap();
    let _handed_off = {
        let _context = background.handle().enter();
        spawn(&batcher, ACQUIRE, "c")
    };
    let start = std::time::Instant::now();
    while batches(&batcher).len() < 2 {
        assert!(start.elapsed() < LIMIT, "the queue still waits for the first batch");
        tokio::task::yield_now().await;
    }
    assert_eq!(batches(&batcher), ["a", "b,c"]);
}
