//! A proxy that delays each response, and counts the requests that run one after another.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lockkit_measure::proxy::{Filter, Item, Proxy, Toward};

pub(super) struct Counter {
    /// The store's URL through the proxy.
    pub(super) url: String,
    proxy: Proxy,
    chain: Arc<Mutex<Chain>>,
}

impl Counter {
    pub(super) fn start(url: &str, server: SocketAddr, latency: Duration) -> Self {
        let chain = Arc::new(Mutex::new(Chain::default()));
        let shared = Arc::clone(&chain);
        let connect = move || {
            let preceding = shared.lock().unwrap().on_client_action();
            Connection { chain: Arc::clone(&shared), preceding, latency }
        };
        let proxy = Proxy::start_filtered(0, vec![server], connect).unwrap();
        Self { url: url.replace(&server.to_string(), &proxy.address().to_string()), proxy, chain }
    }

    pub(super) fn is_disconnected(&self) -> bool {
        self.proxy.counters().unwrap().open == 0
    }

    /// The count at the client's latest request or disconnection.
    pub(super) fn at_last_action(&self) -> u32 {
        self.chain.lock().unwrap().length
    }

    /// The count of the responses that have been delivered.
    pub(super) fn now(&self) -> u32 {
        self.chain.lock().unwrap().on_client_action()
    }
}

/// The longest chain of exchanges, on any connections, in which each follows a response of the last.
#[derive(Debug, Default)]
struct Chain {
    /// When each response is delivered, and the length of the chain that it ends.
    responses: Vec<(Instant, u32)>,
    /// The length at the client's latest request or disconnection.
    length: u32,
}

impl Chain {
    fn on_client_action(&mut self) -> u32 {
        let now = Instant::now();
        let delivered = self.responses.iter().filter(|(at, _)| *at <= now);
        self.length = delivered.map(|(_, length)| *length).max().unwrap_or(0);
        self.length
    }
}

#[derive(Debug)]
struct Connection {
    chain: Arc<Mutex<Chain>>,
    /// The length of the chain before the latest request on this connection.
    preceding: u32,
    latency: Duration,
}

impl Filter for Connection {
    fn receive(&mut self, toward: Toward, bytes: &[u8], is_last: bool) -> Vec<(Item, Duration)> {
        let mut chain = self.chain.lock().unwrap();
        let item = Item::Bytes(bytes.to_vec());
        if toward == Toward::Server {
            self.preceding = chain.on_client_action();
            return vec![(item, Duration::ZERO)];
        }
        if !is_last {
            chain.responses.push((Instant::now() + self.latency, self.preceding + 1));
        }
        vec![(item, self.latency)]
    }
}
