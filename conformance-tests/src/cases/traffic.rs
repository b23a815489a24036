//! A key stays in use under steady traffic, including open-loop traffic: requests that keep
//! arriving, however long the earlier ones wait.
//!
//! A queue depends on the number of arrivals per round trip. With a long round trip, these cases
//! need few requests, and the network limits the rate of grants before the processor does.

use std::cell::Cell;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::{Mode, Request};
use lockkit_measure::FlashSale;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cases::case::case_group;
use crate::faulty::{Fault, Op};
use crate::fixture::check::{assert_busy, must_acquire, must_try_acquire, release, timed, within};
use crate::fixture::context::{Client, Test, close};
use crate::fixture::network::Network;
use crate::fixture::timing::stretched;
use crate::servers::Toward;
use crate::util::latency::{is_timing_run, with_grace};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "traffic";
    oversubscribed_key_is_still_granted [Network];
    oversubscribed_permits_are_still_granted [Network Permits];
    readers_recover_after_a_write [Network Shared];
    try_after_own_drop_is_not_busy;
}

const ROUND_TRIP: Duration = Duration::from_millis(40);
const HOLD: Duration = Duration::from_millis(20);

/// How long the grants of an oversubscribed key are counted.
const MEASURED: Duration = Duration::from_secs(3);

/// Two readers arrive per round trip, so a client that serves one at a time never catches up.
const READERS_PER_SECOND: u32 = 50;

/// How long the writer blocks the readers.
const WRITE: Duration = Duration::from_secs(1);

/// The time in which the readers must recover after the write.
const RECOVERY: Duration = Duration::from_secs(4);

/// A client that is [`ROUND_TRIP`] away from its store.
struct Distant {
    client: Client,
    network: Network,
}

impl Distant {
    /// Connects, and prepares the client for `callers` concurrent claims in `mode`.
    async fn connect(t: &Test, mode: Mode, callers: u32) -> Self {
        let (client, network) = t.proxied_client().await;
        let request = t.request_with_mode(&t.key("first"), mode);
        join_all((0..callers).map(|_| cycle(Arc::clone(&client), request.clone()))).await;

        network.each(|proxy| proxy.delay(Toward::Both, ROUND_TRIP / 2));
        Self { client, network }
    }

    /// Closes the client while its proxies still exist.
    async fn finish(self) {
        self.network.each(|proxy| proxy.delay(Toward::Both, Duration::ZERO));
        assert!(close(&self.client).await, "the client did not close");
    }
}

/// Acquires, holds and releases. Returns how long the acquire took.
async fn cycle(client: Client, request: Request) -> Duration {
    let (wait, guard) = timed(must_acquire(&*client, request)).await;
    sleep(HOLD).await;
    release(&guard).await;
    wait
}

async fn oversubscribed_key_is_still_granted(t: Test) {
    check_oversubscribed(&t, Mode::Exclusive, 1).await;
}

async fn oversubscribed_permits_are_still_granted(t: Test) {
    let limit = NonZeroU32::new(2).expect("two is not zero");
    check_oversubscribed(&t, Mode::Permit { limit }, limit.get()).await;
}

/// Compares an oversubscribed key with one that has two waiters. Both run at the same time, so that
/// the load of the machine affects them equally. The lease log checks the number of holders.
async fn check_oversubscribed(t: &Test, mode: Mode, holders: u32) {
    let callers = holders + 2;
    let crowded = Distant::connect(t, mode, callers).await;
    let reference = Distant::connect(t, mode, callers).await;
    let timeout = stretched(Duration::from_secs(1));
    let time = stretched(MEASURED);
    let mut sale = FlashSale::default();
    sale.rate = 100;
    sale.hold = HOLD;
    sale.timeout = timeout;
    sale.warm_up = timeout * 2;
    sale.seed = t.random(0..u64::MAX);

    let request = t.request_with_mode(&t.key("long-queue"), mode);
    let long_queue = sale.run(std::slice::from_ref(&crowded.client), request, time);
    let request = t.request_with_mode(&t.key("short-queue"), mode);
    let measured = sale.warm_up..sale.warm_up + time;
    let short_queue = (0..callers).map(|_| count_cycles(&reference.client, &request, &measured));
    let (results, cycles) = tokio::join!(long_queue, join_all(short_queue));

    let results = results.unwrap_or_else(|e| panic!("the oversubscribed key failed: {e}"));
    let grants = results.grants();
    let capacity: u64 = cycles.into_iter().sum();
    let percent = if is_timing_run() { 80 } else { 33 };
    assert!(results.timeouts > 0, "the key was not oversubscribed: {results:?}");
    assert!(
        grants > 0 && grants * 100 >= capacity * percent,
        "{grants} grants in {time:?} with a long queue, and {capacity} with a short one"
    );

    crowded.finish().await;
    reference.finish().await;
}

/// Acquires in a loop, and counts the cycles that end within `measured`, which is relative to now.
async fn count_cycles(client: &Client, request: &Request, measured: &Range<Duration>) -> u64 {
    let start = Instant::now();
    let mut cycles = 0;
    while start.elapsed() < measured.end {
        cycle(Arc::clone(client), request.clone()).await;
        cycles += u64::from(measured.contains(&start.elapsed()));
    }
    cycles
}

async fn readers_recover_after_a_write(t: Test) {
    let key = t.key("a");
    let writer = t.warm_client(t.normal_ttl()).await;
    let distant = Distant::connect(&t, Mode::Shared, 8).await;
    let request = t.request(&key).shared().timeout(with_grace(stretched(WRITE + RECOVERY)));
    let mut traffic = FlashSale::default();
    traffic.rate = READERS_PER_SECOND;
    traffic.seed = t.random(0..u64::MAX);

    // The number of consecutive readers that waited much less than the write takes.
    let prompt_readers = Cell::new(0);
    let mut readers = JoinSet::new();
    let read = async {
        let start = Instant::now();
        for arrival in traffic.arrivals() {
            sleep_until(start + arrival).await;
            readers.spawn(cycle(Arc::clone(&distant.client), request.clone()));
            while let Some(joined) = readers.try_join_next() {
                let wait = joined.expect("a reader failed");
                prompt_readers.set(if wait < WRITE / 2 { prompt_readers.get() + 1 } else { 0 });
            }
        }
    };

    let write = async {
        sleep(WRITE / 2).await;
        let guard = must_acquire(&*writer, t.request(&key)).await;
        sleep(WRITE).await;
        release(&guard).await;

        prompt_readers.set(0);
        let recovery = async {
            while prompt_readers.get() < READERS_PER_SECOND {
                sleep(ROUND_TRIP).await;
            }
        };
        within(stretched(RECOVERY), "the backlog of readers ends", recovery).await;
    };

    tokio::select! {
        () = read => unreachable!("the arrivals are endless"),
        () = write => {}
    }
    readers.join_all().await;
    distant.finish().await;
}

/// A dropped guard is released in the background, and that pending release is no conflict.
async fn try_after_own_drop_is_not_busy(t: Test) {
    let client = t.faulty().await;
    let request = t.request(&t.key("a"));
    // Without a delay, the release often reaches the store before the try does.
    client.every(Op::Release, Fault::Delay(ROUND_TRIP));

    drop(must_acquire(&*client, request.clone()).await);
    for _ in 0..5 {
        drop(must_try_acquire(&*client, request.clone(), "the only guard was dropped").await);
    }

    let reentrant = request.clone().owner("holder");
    let kept = must_acquire(&*client, reentrant.clone()).await;
    drop(must_acquire(&*client, reentrant).await);
    assert_busy(&*client, request.clone(), "another guard keeps the key").await;
    drop(kept);

    let lingering = request.clone().min_hold(stretched(Duration::from_secs(2)));
    drop(must_try_acquire(&*client, lingering, "the owner has dropped both guards").await);
    assert_busy(&*client, request.clone(), "min_hold keeps the key").await;
    release(&must_acquire(&*client, request).await).await;
}
