//! Seeded property tests of the URL parser. They open no connection.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use redis::IntoConnectionInfo;

use super::ConnectOptions;
use super::servers::Servers;
use super::tests::{config, credentials};

const SCHEMES: &[&str] =
    &["redis", "rediss", "valkey", "unix", "redis+sentinel", "valkey+cluster", "redlock"];

/// Pieces of URLs, so that random sequences get past the first syntax check.
#[rustfmt::skip]
const PIECES: &[&str] = &[
    "/", "//", ":", "@", ",", "?", "&", "=", "#insecure", "%", "%00", "%ff", "[", "]", "[::1]", "h",
    "a,b,c", "0", "99999999999999999999", "\u{e9}", " ", "db=", "user=", "pass=", "ssl=", "true",
    "none", "ssl_cert_reqs=", "connect_timeout=", "protocol=", "1s",
];

/// Part of a user name or password, with raw and encoded delimiters.
const USER_INFO: &str = "([a-z0-9:@+=&,;!$ \u{e9}]|%[2-7][0-9A-F]|%z){0,6}";

fn tcp_url() -> impl Strategy<Value = String> {
    let user_info = prop::option::of((USER_INFO, USER_INFO, select(&["", ":"][..])));
    let parts = (
        "(redis|REDIS|rediss|valkey|valkeys)",
        user_info,
        r"([a-zA-Z][a-z0-9._-]{0,8}|127\.0\.0\.1|\[::1\])(|:|:[1-9][0-9]{0,3})",
        r"(|/|//|/{1,2}\+?[0-9]{1,3}/{0,2})(|\?|\?protocol=(resp)?[23]&?)(|#insecure)",
    );
    parts.prop_map(|(scheme, user_info, host, rest)| {
        let user_info =
            user_info.map(|(user, password, colon)| format!("{user}{colon}{password}@"));
        format!("{scheme}://{}{host}{rest}", user_info.unwrap_or_default())
    })
}

#[cfg(unix)]
fn unix_url() -> impl Strategy<Value = String> {
    let parts = (
        r"(|redis\+|valkey\+)unix:(|//|//localhost)(/[a-z]([a-z.@:+_-]|%20){0,6}[a-z]){1,3}",
        "(|db=[0-9]{1,2}&)(|protocol=(resp)?[23]&)",
        "(|user=([a-z@:+]|%[2-7][0-9A-F]){1,6}&)(|pass=([a-z@:+/?=]|%[2-7][0-9A-F]){0,6})",
    );
    parts.prop_map(|(socket, options, login)| format!("{socket}?{options}{login}"))
}

/// Asserts that lockkit reads `url` as the `redis` crate does.
fn assert_agreement(url: &str) {
    let info = url.into_connection_info().unwrap_or_else(|error| panic!("{url}: {error}"));
    let (address, theirs) = ConnectOptions::of_client(&info);
    let ours = config(url).unwrap_or_else(|error| panic!("{url}: {error}"));
    assert_eq!(ours.servers, Servers::Single(address), "{url}");
    assert_eq!(ours.connect.transport, theirs.transport, "{url}");
    assert_eq!(ours.connect.database, theirs.database, "{url}");
    assert_eq!(credentials(&ours.connect.login), credentials(&theirs.login), "{url}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(6379),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn arbitrary_text_never_panics(scheme in select(SCHEMES), rest in "\\PC*") {
        let _ = config(&format!("{scheme}://{rest}"));
    }

    #[test]
    fn shuffled_pieces_never_panic(
        scheme in select(SCHEMES),
        start in select(&["", "//", "//h?", "///s?", "//a,b,c/0?"][..]),
        pieces in prop::collection::vec(select(PIECES), 0..8),
    ) {
        let _ = config(&format!("{scheme}:{start}{}", pieces.concat()));
    }

    #[test]
    fn no_output_contains_a_password(
        scheme in select(SCHEMES),
        form in select(&[
            "//:{}@h",
            "//user:{}@a,b,c/0",
            "//{}@h?unknown=1",
            "//:{}@/s",
            "//h/0?password={}",
            "//h/0?sentinel_password={}",
            "//h?ssl_password={}",
            "///s?pass={}&db=x",
        ][..]),
        unescaped in "[:@/?#&=,%+ ]{0,3}",
    ) {
        let url = format!("{scheme}:{}", form.replace("{}", &format!("hunter{unescaped}sesame")));
        let output = match config(&url) {
            Ok(config) => format!("{config:?}"),
            Err(error) => format!("{error} {error:#?}"),
        };
        prop_assert!(!output.contains("hunter") && !output.contains("sesame"), "{url}: {output}");
    }

    #[test]
    fn tcp_urls_mean_the_same_as_in_the_redis_crate(url in tcp_url()) {
        assert_agreement(&url);
    }

    #[test]
    #[cfg(unix)]
    fn socket_urls_mean_the_same_as_in_the_redis_crate(url in unix_url()) {
        assert_agreement(&url);
    }
}
