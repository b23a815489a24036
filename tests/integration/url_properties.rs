//! Seeded properties of `open` on mutated URLs. `PROPTEST_RNG_SEED` and `PROPTEST_CASES` override
//! the seed and the number of cases.
//!
//! `open` sends no requests, so the generated hosts are never contacted.

use std::cell::Cell;

use conformance_tests::passed_in_own_process;
use lockkit::backend::url::{ConnectUrl, decode};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{RngSeed, TestRunner, contextualize_config};

const SECRET: &str = "s3cret";

/// Each entry is the text up to the delimiter after the password (`{}`), and the rest.
const TEMPLATES: &[(&str, &str)] = &[
    ("redis://:{}@", "a.invalid:6379/0?prefix=app:&ttl=30s&protocol=resp3"),
    ("rediss://default:{}@", "a.invalid:6380/#insecure"),
    ("redis://{}@", "a.invalid"),
    ("redis+sentinel://u:{}@", "a.invalid,b.invalid:26379/main?wait_replicas=1"),
    ("redis+sentinel://a.invalid/main?sentinel_password={}&", "fair=true"),
    ("redis+cluster://u:{}@", "a.invalid,[::1]:7000?connect_timeout=10"),
    ("redis+unix:///nonexistent/r.sock?pass={}&", "db=1"),
    ("valkey://u:{}@", "a.invalid?timeout=none"),
    ("valkeys://u:{}@", "a.invalid?tls_ca=ca.pem"),
    ("valkey+sentinel://u:{}@", "a.invalid/main"),
    ("valkey+cluster://u:{}@", "a.invalid"),
    ("valkey+unix://u:{}@", "/nonexistent/r.sock"),
    ("unix:///nonexistent/r.sock?user=u&password={}&", "op_timeout=1s"),
    ("redlock://u:{}@", "a.invalid,b.invalid,c.invalid?poll_min=10ms&poll_max=1s"),
    ("etcd://u:{}@", "a.invalid:2379,b.invalid?prefix=locks/&connect_timeout=5s"),
    ("etcds://a.invalid?username=u&password={}&", "tls_cert=c.pem&tls_key=k.pem"),
    ("zk://u:{}@", "a.invalid:2181,b.invalid/app/locks?ttl=1m 30s"),
    ("zks://u:{}@", "a.invalid"),
    ("zookeeper://u:{}@", "a.invalid/app?password_file=pw"),
    ("postgres://u:{}@", "a.invalid:5432,b.invalid/app?sslmode=require&strategy=advisory"),
    ("postgresql://u:{}@", "/app?host=a.invalid&port=5432&options=-c%20search_path%3Dx"),
    ("postgres://a.invalid/app?user=u&password={}&", "connect_timeout=10&table=locks"),
    ("mysql://u:{}@", "a.invalid:3306/app?ssl-mode=REQUIRED&charset=utf8mb4"),
    ("mariadb://u:{}@", "a.invalid/app?ssl={\"rejectUnauthorized\":true}"),
    ("sqlite:locks.db?password={}&", "mode=rwc"),
    ("memory:name?password={}&", "fair=true"),
    ("jdbc:postgresql://a.invalid/app?password={}&", "user=u"),
    ("postgresql+psycopg2://u:{}@", "a.invalid/app"),
    ("https://u:{}@", "a.invalid:2379"),
    ("host=a.invalid password={} ", "dbname=app"),
    ("u:{}@", "tcp(a.invalid:3306)/app"),
    ("{}:{}@", "a.invalid:5432"),
    ("a.invalid:6380,password={},", "ssl=True"),
    ("redis:6379,password={},", "ssl=True"),
    ("Server=a.invalid;Pwd={};", "Database=app"),
    ("export URL='redis://:{}@", "a.invalid'"),
    ("redis-cli -u redis://:{}@", "a.invalid"),
];

const WITHOUT_PASSWORD: &[&str] = &[
    "sqlite:locks.db?mode=rwc&cache=shared&strategy=version&table=t",
    "sqlite://a%20b.db?migrate=false&ttl=30s",
    "memory:name?fair=true&timeout=5s&op_timeout=1s&poll_min=1ms&poll_max=2ms",
];

#[rustfmt::skip]
const FRAGMENTS: &[&str] = &[
    "", ":", "/", "//", "@", "?", "&", "=", "#", ",", ";", "+", "[", "]", "%", "%z", "%00", "%2F",
    "%FF", " ", "\n", "\0", "\"", "\\", "é", "\u{202e}", "${A}", "-", ".", "0", "65536", "M",
    "18446744073709551615", "18446744073709551615s", "584000000000y", "1000000000ns",
];

type Edit = (Index, usize, &'static str);

fn edits() -> impl Strategy<Value = Vec<Edit>> {
    prop::collection::vec((any::<Index>(), 0..4_usize, select(FRAGMENTS)), 0..4)
}

/// Each edit replaces a few characters with a fragment.
fn mutate(text: &str, edits: &[Edit]) -> String {
    let mut chars: Vec<_> = text.chars().collect();
    for (index, removed, fragment) in edits {
        let at = index.index(chars.len() + 1);
        chars.splice(at..chars.len().min(at + removed), fragment.chars());
    }
    chars.into_iter().collect()
}

/// Whether a SQLite path or a file parameter may lie outside the working directory.
fn names_outside_file(text: &str) -> bool {
    let Ok(url) = ConnectUrl::parse(text) else { return false };
    let is_outside = |path: &str| path.starts_with('/') || path.contains("..");
    let path = decode("the path", url.rest().strip_prefix("//").unwrap_or(url.rest()));
    let is_file = |name: &str| ["file", "tls", "ssl"].iter().any(|part| name.contains(part));
    (url.scheme() == "sqlite" && path.is_ok_and(|path| is_outside(&path)))
        || url.into_params().take_for_driver(is_file).iter().any(|(_, path)| is_outside(path))
}

/// Opens each URL in an empty working directory, and checks everything that the result can print.
fn check(urls: impl Strategy<Value = String>, is_acceptable: impl Fn(&str) -> bool) {
    if passed_in_own_process() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    std::env::set_current_dir(&directory).unwrap();
    let config = contextualize_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        max_local_rejects: u32::MAX,
        ..ProptestConfig::default()
    });
    let urls = urls.prop_filter("a real path", |url| !names_outside_file(url));
    let opened = Cell::new(0);
    let result = TestRunner::new(config).run(&urls, |url| {
        let output = match lockkit::open(&url) {
            Ok(lock) => {
                opened.set(opened.get() + 1);
                format!("{lock:?} {:?} {:?}", lock.core(), lock.core().warnings())
            }
            Err(error) => format!("{error} {error:#?}"),
        };
        prop_assert!(is_acceptable(&output), "{}", output);
        Ok(())
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
    assert!(opened.get() > 0 || !cfg!(feature = "redis"), "no generated URL was valid");
    assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0, "`open` created a file");
}

#[test]
fn mutated_urls_do_not_panic() {
    let with_password = TEMPLATES.iter().map(|(head, tail)| head.replace("{}", "pw") + tail);
    let all: Vec<_> = with_password.chain(WITHOUT_PASSWORD.iter().map(|&url| url.into())).collect();
    check((select(all), edits()).prop_map(|(url, edits)| mutate(&url, &edits)), |_| true);
}

/// The text before the password is not mutated, because that can turn it into a host or a path.
#[test]
fn no_part_of_a_password_is_shown() {
    let parts = prop::collection::vec(select(FRAGMENTS), 0..3);
    let urls = (select(TEMPLATES), parts, edits()).prop_map(|((head, tail), parts, edits)| {
        let password = parts.iter().fold(SECRET.to_owned(), |start, part| start + part + SECRET);
        head.replace("{}", &password) + &mutate(tail, &edits)
    });
    check(urls, |output| !output.contains(SECRET));
}
