use std::time::Duration;

use futures_util::FutureExt;
use lockkit_core::Core;
use lockkit_core::url::{Address, Login, TlsFiles};

use super::capabilities::capabilities;
use super::*;

pub(super) fn config(url: &str) -> Result<Config> {
    parse_url(&ConnectUrl::parse(url)?)
}

/// The user name and password that a new connection uses.
pub(super) fn credentials(login: &Login) -> (Option<String>, Option<String>) {
    let options = RedisOptions::default();
    let core =
        Core::new(capabilities(&Servers::Cluster(Vec::new()), &options), Settings::default());
    let found = core.credentials(login, Duration::from_secs(1)).now_or_never().unwrap().unwrap();
    (found.username().map(str::to_owned), found.password().map(str::to_owned))
}

fn address(host: &str, port: u16) -> Address {
    Address { host: host.to_owned(), port }
}

#[test]
fn every_scheme_is_parsed() {
    let servers = |url| config(url).unwrap().servers;
    assert_eq!(servers("redis://h"), Servers::Single(address("h", 6379)));
    assert_eq!(servers("rediss://[::1]:7000/2"), Servers::Single(address("::1", 7000)));
    assert_eq!(
        servers("redis+sentinel://a,b:1,c/main"),
        Servers::Sentinel {
            sentinels: vec![address("a", 26379), address("b", 1), address("c", 26379)],
            master: "main".to_owned()
        }
    );
    assert_eq!(
        servers("redis+cluster://a,b"),
        Servers::Cluster(vec![address("a", 6379), address("b", 6379)])
    );
    assert_eq!(servers("valkey+sentinel://a/main"), servers("redis+sentinel://a/main"));
    assert_eq!(servers("valkey+cluster://a,b"), servers("redis+cluster://a,b"));
    assert_eq!(
        servers("redlock://a,b,c"),
        Servers::Redlock(["a", "b", "c"].map(|host| address(host, 6379)).to_vec())
    );
}

#[test]
fn passwords_are_decoded_and_never_shown() {
    for url in [
        "redis://me%3Atoo:p%40ss%2Fw%23r%3Dd%253D%3F@h/3",
        "redis://h/3?username=me%3Atoo&password=p%40ss%2Fw%23r%3Dd%253D%3F",
    ] {
        let config = config(url).unwrap();
        let (username, password) = credentials(&config.connect.login);
        assert_eq!(username.as_deref(), Some("me:too"));
        assert_eq!(password.as_deref(), Some("p@ss/w#r=d%3D?"));
        assert_eq!(config.connect.database, 3);
        let debug = format!("{config:?}");
        assert!(!debug.contains("p@ss") && !debug.contains("me:too"), "{debug}");
    }
    for (url, expected) in [
        ("redis://:pw@h", "pw"),
        ("redis://u:p@s:s@h", "p@s:s"),
        ("redis://h?password=a+b", "a+b"),
        ("unix:///s?pass=a+b", "a b"),
        ("unix://u:pw@/s", "pw"),
    ] {
        let (_, password) = credentials(&config(url).unwrap().connect.login);
        assert_eq!(password.as_deref(), Some(expected), "{url}");
    }
}

#[test]
fn invalid_urls_are_rejected_with_a_hint() {
    for (url, hint) in [
        ("redis:h", "redis://localhost"),
        ("redis://", "name:port"),
        ("redis://h:0", "name:port"),
        ("redis://h:x", "name:port"),
        ("redis://a,b", "takes one host"),
        ("redis://h/x", "database number"),
        ("redis://h/1?db=2", "given twice"),
        ("redis://u:p/ss@h", "%2F"),
        ("redis://u:p@h?password=q", "given twice"),
        ("redis://h?tls_ca=/x", "rediss:"),
        ("redis+cluster://h?tls_ca=/x", "tls=true"),
        ("rediss://h?tls_cert=/x", "must be set together"),
        ("redis+sentinel://a,b", "names no primary"),
        ("redis+cluster://a/1", "only database 0"),
        ("redlock://a,b", "3 to 9"),
        ("redlock://a,b,a", "listed twice"),
        ("redlock://a,b,c?fair=true", "no parameter `fair`"),
        ("redis://h?prefix=a%7B", "must not contain"),
        ("redis://h?wait_timeout=1s", "wait_replicas"),
        ("redis://h?wait_replicas=1&wait_timeout=0s", "wait_timeout"),
        ("redis://h?layout=list", "`string`, `hash`"),
        ("redis://h?databse=1", "supported parameters:"),
        ("redis://h?socket_timout=1", "did you mean `socket_timeout`"),
        ("rediss://h?ssl_cert_req=none", "did you mean `ssl_cert_reqs`"),
        ("redis://h?protocol=4", "`resp3`"),
        ("redis://h?keyPrefix=a", "use `prefix`"),
        ("redis://h?master_name=a", "redis+sentinel://"),
        ("redis://:p@h?pass=q", "given twice"),
        ("redis://:p@h?password_file=/x", "given twice"),
        ("redis+sentinel://h/m?sentinel_password_file=/no/such/file", "`sentinel_password_file`"),
        ("rediss://h/%23insecure", "tls_insecure=true"),
        ("rediss://h?ssl=false", "requires TLS"),
        ("redis://h?ssl=maybe", "`true` or `false`"),
        ("redis://h?ssl_cert_reqs=required", "without TLS"),
        ("redlock://a,b,c?tls_insecure=true", "without TLS"),
        ("redis://h?ssl_ca_certs=/x", "without TLS"),
        ("rediss://h?ssl_cert_reqs=never", "`required` or `none`"),
        ("rediss://h?ssl_cert_reqs=required#insecure", "both on and off"),
        ("rediss://h?tls_ca=/x&skip_verify=true", "remove one"),
        ("rediss://h?ssl_check_hostname=false", "host name"),
        ("rediss://h?verifyPeer=CA", "host name"),
        ("rediss://h?ssl_min_version=772", "TLS 1.2"),
        ("rediss://h?ssl_validate_ocsp=true", "revoked"),
        ("unix://run/redis.sock", "unix:///run/redis.sock"),
        ("unix://", "absolute path"),
        ("unix:///s&pass=x", "write a `?`"),
        ("unix:///s?tls=true", "does not support TLS"),
    ] {
        let error = config(url).unwrap_err().to_string();
        assert!(error.contains(hint), "{url}: {error}");
    }
}

#[test]
fn the_prefix_may_be_empty() {
    assert_eq!(config("redis://h?prefix=").unwrap().options.prefix, "");
    assert_eq!(config("redis://h").unwrap().options.prefix, "lockkit:");
}

#[test]
fn the_tls_parameters_of_other_clients_are_honoured() {
    let tls = |verify| Transport::Tls { files: TlsFiles::default(), verify };
    for (url, transport, warns) in [
        ("redis://h?ssl=True", tls(true), false),
        ("rediss://h?ssl=true&ssl_cert_reqs=CERT_REQUIRED", tls(true), false),
        ("rediss://h?ssl_cert_reqs=optional&ssl_check_hostname=True", tls(true), false),
        ("rediss://h?skip_verify=false&verifyPeer=FULL", tls(true), false),
        ("rediss://h?ssl_cert_reqs=CERT_NONE&ssl_check_hostname=False", tls(false), true),
        ("rediss://h?skip_verify=1", tls(false), true),
        ("rediss://h?verifyPeer=NONE", tls(false), true),
        ("redlock://a,b,c?tls=true&tls_insecure=true", tls(false), true),
        ("redis://h?ssl=false", Transport::Tcp, false),
        ("redis://h#insecure", Transport::Tcp, false),
    ] {
        let connect = config(url).unwrap().connect;
        assert_eq!((connect.transport, !connect.warnings.is_empty()), (transport, warns), "{url}");
    }
    let transport = |url| config(url).unwrap().connect.transport;
    assert_eq!(
        transport("rediss://h?ssl_ca_certs=/a&ssl_certfile=/c&ssl_keyfile=/k"),
        transport("rediss://h?tls_ca=/a&tls_cert=/c&tls_key=/k")
    );
}

#[test]
fn harmless_parameters_of_other_clients_change_nothing() {
    let parsed = |query| format!("{:?}", config(&format!("redis://h/2?{query}")).unwrap());
    for query in [
        "decode_responses=True&health_check_interval=2&socket_timeout=0.5",
        "dial_timeout=3&pool_size=10&protocol=3&db=2",
        "family=0&maxRetriesPerRequest=null",
        "clientName=app&database=2",
    ] {
        assert_eq!(parsed(query), parsed(""));
    }
}
