//! Measures what chains gain in a flash sale, for several ratios of the hold to the round trip.

use std::time::Duration;

use lockkit_core::{LockExt, Request};
use lockkit_measure::{FlashSale, Violations};

use crate::server::Server;
use crate::store;

const BACKENDS: [&str; 3] = ["redis", "etcd", "zookeeper"];
const CLIENTS: usize = 3;
const ROUND_TRIP: Duration = Duration::from_millis(5);
const HOLDS_IN_ROUND_TRIPS: [u32; 4] = [1, 2, 4, 10];

/// More than the key can serve with the shortest hold.
const RATE: u32 = 400;
const DURATION: Duration = Duration::from_secs(6);

pub(crate) async fn run() {
    println!("{CLIENTS} clients, {ROUND_TRIP:?} from the store, in grants per second");
    for backend in BACKENDS {
        let server = Server::start(backend, Some(ROUND_TRIP), None);
        for round_trips in HOLDS_IN_ROUND_TRIPS {
            let hold = ROUND_TRIP * round_trips;
            let chained = measure(&server, hold, Request::new("chained")).await;
            // A claim with any `min_hold` is never chained.
            let unchained = Request::new("unchained").min_hold(Duration::from_nanos(1));
            let unchained = measure(&server, hold, unchained).await;
            let gain = chained / unchained;
            println!(
                "{backend}, {hold:?} hold: {chained:.0}, without chains {unchained:.0} ({gain:.1} times)"
            );
        }
    }
}

async fn measure(server: &Server, hold: Duration, request: Request) -> f64 {
    let mut sale = FlashSale::default();
    sale.rate = RATE;
    sale.hold = hold;

    let clients = store::clients(&server.url, CLIENTS);
    for client in &clients {
        // A new Redis server grants no lock at first.
        let guard = client.acquire("warm-up").await.expect("the store is not ready");
        guard.release().await.expect("the release failed");
    }
    let results = sale.run(&clients, request, DURATION).await.expect("the workload failed");
    assert_eq!(results.faults, Violations::default(), "safety violation during the benchmark");
    for client in &clients {
        client.close(Duration::from_secs(5)).await;
    }
    results.rate()
}
