//! Rolling deploys of three selling processes, under load, through every phase of a migration.

mod seller;
mod stockroom;

use std::io::Write;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use conformance_tests::servers::{Etcd, Postgres, Redis, Zookeeper};
use lockkit::migration::url::join;
use rustix::process::Signal;
use serde_json::Value;

use self::stockroom::Ledger;
use super::Cli;
use crate::sandbox::{Job, Sandbox, wait_until};

const SETTINGS: &str = "ttl=2s&op_timeout=2s&timeout=20s";

struct Shop {
    sandbox: Sandbox,
    address: SocketAddr,
    ledger: Arc<Mutex<Ledger>>,
    sellers: Vec<Job>,
}

impl Shop {
    fn open(url: &str) -> Self {
        let (address, ledger) = stockroom::start();
        let mut shop = Self { sandbox: Sandbox::new(), address, ledger, sellers: Vec::new() };
        shop.sellers = (0..3).map(|_| shop.start_seller(url)).collect();
        shop.wait_for_sales();
        shop
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    fn start_seller(&self, url: &str) -> Job {
        self.sandbox.start(&mut seller::command(url, self.address))
    }

    fn violations(&self) -> [u64; 4] {
        let ledger = self.ledger();
        [ledger.overlaps, ledger.tokens_out_of_order, ledger.valid_rejected, ledger.oversold()]
    }

    /// Waits until every seller has sold more, or a valid request has been rejected.
    fn wait_for_sales(&self) {
        let sales = |seller: &Job| {
            self.ledger().sales.get(&stockroom::number(seller.pid())).copied().unwrap_or(0)
        };
        let targets: Vec<_> = self.sellers.iter().map(|seller| sales(seller) + 10).collect();
        for (seller, target) in self.sellers.iter().zip(targets) {
            wait_until("every seller sells", || {
                assert_eq!(seller.stderr(), "", "a seller failed");
                sales(seller) >= target || self.ledger().valid_rejected > 0
            });
        }
    }

    /// Replaces the oldest seller.
    fn restart_one(&mut self, url: &str) {
        let mut old = self.sellers.remove(0);
        old.stdin().write_all(b"\n").unwrap();
        let output = old.wait();
        assert_eq!(output.code, Some(0), "{output:?}");
        self.sellers.push(self.start_seller(url));
        self.wait_for_sales();
    }

    fn roll_out(&mut self, url: &str) {
        (0..3).for_each(|_| self.restart_one(url));
    }

    /// Stops the newest seller in the middle of a sale until its lock has expired, the others have
    /// sold more, and `meanwhile` has returned. Its write must then be rejected.
    fn pause<T>(&self, meanwhile: impl FnOnce() -> T) -> T {
        let seller = self.sellers.last().unwrap();
        let rejected = self.ledger().stale_rejected;
        self.ledger().pause_next = Some(seller.pid());
        wait_until("the seller is paused", || self.ledger().pause_next.is_none());
        let sales = self.ledger().total_sales();
        wait_until("the others sell", || self.ledger().total_sales() > sales + 10);
        let result = meanwhile();
        seller.signal(Signal::CONT);
        wait_until("the stale write is rejected", || self.ledger().stale_rejected > rejected);
        self.wait_for_sales();
        result
    }

    /// Moves from `old` to `new`, and returns the final URL. A seller is paused beside each of the
    /// adjacent phases, and across the cut-over.
    fn migrate(&mut self, old: &str, new: &str) -> String {
        let both = join(old, new);
        Cli::new(&both).expect(0, &["migrate"]);
        self.roll_out_with_pause(&both);
        let offset = self.pause(|| switch(&both, "--cut-over"));
        assert_warns_without_offset(new, offset);
        let new = with_offset(new, offset);
        self.roll_out_with_pause(&new);
        assert_eq!(self.violations(), [0; 4], "{:?}", self.ledger());
        new
    }

    fn roll_out_with_pause(&mut self, url: &str) {
        self.restart_one(url);
        self.pause(|| ());
        self.restart_one(url);
        self.restart_one(url);
    }
}

/// Returns the offset that `lockkit migrate` reports.
fn switch(url: &str, flag: &str) -> u64 {
    let output = Cli::new(url).expect(0, &["migrate", flag, "--json"]);
    serde_json::from_str::<Value>(&output.stdout).unwrap()["fence_offset"].as_u64().unwrap()
}

fn assert_warns_without_offset(url: &str, offset: u64) {
    let output = Cli::new(url).expect(0, &["run", "other", "--", "true"]);
    assert_eq!(output.warnings_with(&format!("fence_offset={offset}")), 1, "{output:?}");
}

fn with_offset(url: &str, offset: u64) -> String {
    format!("{url}&fence_offset={offset}")
}

fn redis_and_etcd() -> (impl Sized, [String; 2]) {
    let redis = Redis::start().unwrap();
    let etcd = Etcd::start().unwrap();
    let urls = [("redis", redis.address()), ("etcd", etcd.address())];
    ((redis, etcd), urls.map(|(scheme, address)| format!("{scheme}://{address}?{SETTINGS}")))
}

#[test]
fn from_redis_to_etcd_to_postgres_to_zookeeper() {
    let (_servers, [redis, etcd]) = redis_and_etcd();
    let postgres = Postgres::start().unwrap();
    let zookeeper = Zookeeper::start().unwrap();
    let mut shop = Shop::open(&redis);
    let etcd = shop.migrate(&redis, &etcd);
    let postgres = shop.migrate(&etcd, &format!("{}?{SETTINGS}", postgres.url()));
    shop.migrate(&postgres, &format!("zk://{}?{SETTINGS}", zookeeper.address()));
}

#[cfg(feature = "k8s")]
#[test]
fn from_redis_to_kubernetes_to_etcd() {
    let (_servers, [redis, etcd]) = redis_and_etcd();
    let kubernetes = format!("{}&{SETTINGS}", super::kubernetes::new_url());
    let mut shop = Shop::open(&redis);
    let kubernetes = shop.migrate(&redis, &kubernetes);
    shop.migrate(&kubernetes, &etcd);
}

#[test]
fn a_finished_migration_is_rolled_back() {
    let (_servers, [redis, etcd]) = redis_and_etcd();
    let mut shop = Shop::open(&redis);
    shop.roll_out(&join(&redis, &etcd));
    let etcd = with_offset(&etcd, switch(&join(&redis, &etcd), "--cut-over"));
    shop.roll_out(&etcd);

    let both = join(&redis, &etcd);
    shop.roll_out(&both);
    let offset = shop.pause(|| switch(&both, "--roll-back"));
    assert_warns_without_offset(&redis, offset);
    shop.roll_out(&with_offset(&redis, offset));
    assert_eq!(shop.violations(), [0; 4], "{:?}", shop.ledger());
}

#[test]
fn a_plain_url_change_fails_the_same_checks() {
    let (_servers, [redis, etcd]) = redis_and_etcd();
    let mut shop = Shop::open(&redis);
    shop.restart_one(&etcd);
    wait_until("holders overlap, tokens decrease and valid requests are rejected", || {
        shop.violations()[..3].iter().all(|count| *count > 0)
    });
}
