//! Simulates network latency for `--round-trip`.

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::servers::{Framing, Proxy, Toward};

/// The address that both the baseline and lockkit connect to.
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    _proxy: Option<Proxy>,
}

impl Endpoint {
    /// Starts a proxy that adds `round_trip` of latency, or uses `server` directly if it is `None`.
    pub(crate) fn new(server: SocketAddr, round_trip: Option<Duration>) -> Self {
        let proxy = round_trip.map(|round_trip| {
            let proxy = Proxy::start_framed(server, Framing::Raw).expect("failed to start a proxy");
            proxy.delay(Toward::Both, round_trip / 2);
            proxy
        });
        Self { address: proxy.as_ref().map_or(server, Proxy::address), _proxy: proxy }
    }
}
