//! Seeded property tests of the path from a URL to the driver's options. None of them connects.

use std::error::Error as _;
use std::fmt::Write;
use std::str::FromStr;
use std::time::Duration;

use fastrand::Rng;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{Core, Result, Settings};
use sqlx::ConnectOptions;
use sqlx::mysql::MySqlConnectOptions;
use sqlx::postgres::PgConnectOptions;

use super::candidate::Candidate;
use crate::server::capabilities::capabilities;
use crate::server::config::{self, DriverOptions};

const SECRET: &str = "hunter2";

/// Each seed is one case. `LOCKKIT_URL_CASES` sets their number.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("LOCKKIT_URL_CASES").map_or(3000, |cases| cases.parse().unwrap())
}

/// Returns the options for the first server, and everything that could be logged.
async fn resolve(url: &str) -> Result<(DriverOptions, String)> {
    let config = config::parse_url(&ConnectUrl::parse(url)?, &|_| None)?;
    let capabilities = capabilities(config.dialect, &config.options);
    let core = Core::new(capabilities, Settings::default());
    let candidates = Candidate::all(&config, &core)?;
    let (_, options) = candidates[0].options(&core, Duration::from_secs(5)).await?;
    Ok((options, format!("{config:?} {candidates:?} {:?}", core.warnings())))
}

fn pick<'a>(rng: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[rng.usize(..choices.len())]
}

fn text(rng: &mut Rng, pieces: &[&str], max: usize) -> String {
    (0..rng.usize(1..=max)).map(|_| pick(rng, pieces)).collect()
}

#[rustfmt::skip]
const NOISE: &[&str] = &[
    ":", "/", "@", "?", "&", "=", ",", "[", "]", "%", "+", "#", " ", "\\", "\0", "\n", "é", "::1",
    "%2F", "%00", "%FF", "%25", "h", "0", "1", "65536", "-", ".", "true", "system", "require",
];

#[rustfmt::skip]
const NAMES: &[&str] = &[
    "host", "hostaddr", "port", "socket", "dbname", "user", "username", "password", "options",
    "options[a]", "options[", "application_name", "search_path", "sslmode", "ssl", "tls",
    "sslrootcert", "sslcert", "tls_insecure", "connect_timeout", "channel_binding", "charset",
    "tls-sni-servername", "cleartext_password", "unknown",
];

#[tokio::test]
async fn no_url_causes_a_panic() {
    let mut accepted = 0;
    for seed in seeds() {
        let rng = &mut Rng::with_seed(seed);
        let authority = if rng.bool() { text(rng, NOISE, 4) } else { "h".to_owned() };
        let mut url = format!("{}://{authority}/db?", pick(rng, &["postgres", "mysql"]));
        for _ in 0..rng.usize(..3) {
            write!(url, "{}={}&", pick(rng, NAMES), text(rng, NOISE, 3)).unwrap();
        }
        accepted += u64::from(resolve(&url).await.is_ok());
    }
    assert!(accepted > seeds().end / 10, "only {accepted} URLs reached the driver");
}

#[tokio::test]
async fn no_output_contains_a_password() {
    for seed in seeds() {
        let rng = &mut Rng::with_seed(seed);
        let password = format!("{}{SECRET}{}", text(rng, NOISE, 2), text(rng, NOISE, 2));
        let scheme = pick(rng, &["postgres", "mysql"]);
        let other = format!("{}={}", pick(rng, NAMES), text(rng, NOISE, 2));
        let url = if rng.bool() {
            format!("{scheme}://u:{password}@h/db?{other}")
        } else {
            let name = pick(rng, &["password", "sslpassword", "pasword", "password_file"]);
            format!("{scheme}://u@h/db?{other}&{name}={}{SECRET}", pick(rng, &["", "%", "a@"]))
        };
        let output = match resolve(&url).await {
            Ok((_, output)) => output,
            Err(error) => format!("{error} {error:#?} {:?}", error.source()),
        };
        assert!(!output.contains(SECRET), "seed {seed}: {url:?}: {output}");
    }
}

/// A URL that sqlx accepts. It always has a host, a port and a mode, which the environment of the
/// test could otherwise supply.
fn driver_url(rng: &mut Rng, is_postgres: bool) -> String {
    let word = |rng: &mut Rng| text(rng, &["a", "B", "7", "_", "-", "%40", "%20", "%C3%A9"], 4);
    let value = |rng: &mut Rng| word(rng) + pick(rng, &["", "+x", "%2B", "%26", "%3D", "%5C", ":"]);
    let password = word(rng) + pick(rng, &["", ":x", "@x", "%z", "+", "!$&()*,;=", "%2F%3F%23"]);
    let host = pick(rng, &["h", "db.example", "127.0.0.2", "[::1]", "A_b"]);
    let mut url = format!("://{}:{password}@{host}:{}/", word(rng), rng.u16(1..));
    url += &(word(rng) + pick(rng, &["", "%2Fx", "/x", "+x"]));
    let mut optional = Vec::new();
    if is_postgres {
        let mode = pick(rng, &["disable", "prefer", "require", "verify-ca", "VERIFY-FULL"]);
        let place = pick(rng, &["", "", "host=other", "hostaddr=::2", "host=/run/a:b"]);
        // libpq and lockkit do not require TLS on a socket.
        let mode = if place.contains('/') { "prefer" } else { mode };
        url = format!("postgres{url}?{}={mode}&{place}", pick(rng, &["sslmode", "ssl-mode"]));
        for name in ["user", "dbname", "application_name", "options", "options", "options[a.b]"] {
            optional.push(format!("{name}={}", value(rng)));
        }
        optional.extend([format!("port={}", rng.u16(1..)), format!("password={}", word(rng))]);
    } else {
        let mode =
            pick(rng, &["disabled", "PREFERRED", "required", "VERIFY_CA", "verify_identity"]);
        url = format!("mysql{url}?{}={mode}", pick(rng, &["sslmode", "ssl-mode"]));
        optional.extend([format!("socket=/{}", word(rng)), "charset=utf8mb4".to_owned()]);
    }
    optional.push("statement-cache-capacity=100".to_owned());
    rng.shuffle(&mut optional);
    optional.truncate(rng.usize(..=optional.len()));
    format!("{url}&{}", optional.join("&"))
}

/// The driver has no getters for the password and `hostaddr`, but includes them in its URL.
fn hidden(options: &impl ConnectOptions) -> (Option<String>, Option<String>) {
    let url = options.to_url_lossy();
    let ip = url.query_pairs().find(|(name, _)| name == "hostaddr");
    (url.password().map(str::to_owned), ip.map(|(_, ip)| ip.into_owned()))
}

fn describe_postgres(o: &PgConnectOptions) -> String {
    let host = o.get_socket().is_none().then(|| o.get_host().trim_matches(['[', ']']));
    let server = (host, o.get_socket(), o.get_port(), o.get_ssl_mode());
    let session = (o.get_username(), o.get_database(), o.get_application_name(), o.get_options());
    format!("{server:?} {session:?} {:?}", hidden(&o.clone().username("u").host("h")))
}

fn describe_mysql(o: &MySqlConnectOptions) -> String {
    let host = o.get_host().trim_matches(['[', ']']);
    let address = o.get_socket().is_none().then(|| (host, o.get_port()));
    let server = (address, o.get_socket(), o.get_ssl_mode());
    let session = (o.get_username(), o.get_database(), o.get_charset());
    format!("{server:?} {session:?} {:?}", hidden(&o.clone().username("u").host("h")))
}

#[tokio::test]
async fn urls_mean_the_same_as_in_the_driver() {
    // These would make `require` verify the certificate, which the driver alone does not.
    let has_ca = config::libpq::variable("PGSSLROOTCERT").is_some()
        || config::libpq::default_file("root.crt").is_some();
    for seed in seeds() {
        let rng = &mut Rng::with_seed(seed);
        let url = driver_url(rng, seed % 2 == 0 && !has_ca);
        let (ours, theirs) = match resolve(&url).await.unwrap_or_else(|e| panic!("{url}: {e}")).0 {
            DriverOptions::Postgres(ours) => {
                let theirs = PgConnectOptions::from_str(&url).unwrap();
                (describe_postgres(&ours), describe_postgres(&theirs))
            }
            DriverOptions::MySql(ours) => {
                let theirs = MySqlConnectOptions::from_str(&url).unwrap();
                (describe_mysql(&ours), describe_mysql(&theirs))
            }
        };
        assert_eq!(ours, theirs, "seed {seed}: {url}");
    }
}
