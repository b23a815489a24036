//! Options and URL parsing.

use std::time::Duration;

use lockkit_core::url::{Address, Authority, ConnectUrl, Login, Params, TlsFiles};
use lockkit_core::{Error, Names, Prefix, Result, Settings};

/// Options of the etcd backend. Each has a URL parameter of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdOptions {
    /// The prefix of every key, at most 128 bytes. Default: `lockkit:`. Leave it empty to share
    /// locks with `etcdctl lock` under the same name.
    pub prefix: String,
    /// How names are stored. With [`Names::Raw`] and an empty prefix, a name is the key prefix that
    /// Go's `concurrency.NewMutex` takes. The default, `None`, encodes names, and warns if that
    /// changes one while the prefix is empty.
    ///
    /// Raw names are not batched, and have these limits:
    ///
    /// - Any etcd key under `a/`, including a claim on `a/b` by the same task, blocks later claims on `a`.
    ///   That key is then busy although it has no holder: `inspect` and `permit` fail, `list` omits it, and
    ///   a forced release only warns. A claim on `a` does not block `a/b`.
    /// - Names that contain `/~s-` or `/~p` are refused, because they would look like another lock's
    ///   readers or permits.
    /// - `inspect` and `observe` show a candidate of etcd's election API, with its value as the label. A
    ///   forced release does not delete it, because it looks like the entry of a service registry. A
    ///   candidate with an empty value looks like a Go mutex, and is deleted.
    pub names: Option<Names>,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self { prefix: Prefix::DEFAULT.to_owned(), names: None }
    }
}

/// A parsed URL.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) servers: Vec<Address>,
    pub(crate) connect: ConnectConfig,
    pub(crate) settings: Settings,
    pub(crate) options: EtcdOptions,
}

#[derive(Debug)]
pub(crate) struct ConnectConfig {
    pub(crate) login: Login,
    pub(crate) tls: Option<TlsFiles>,
    /// Whether to accept any server certificate.
    pub(crate) tls_insecure: bool,
    /// Defaults to `op_timeout`.
    pub(crate) connect_timeout: Option<Duration>,
}

pub(crate) const DEFAULT_PORT: u16 = 2379;

/// The names that `etcdctl` and other etcd clients use for lockkit's parameters.
const ALIASES: [(&str, &[&str]); 5] = [
    ("tls_ca", &["cacert", "ca_cert", "ca_file", "ca-file", "cafile", "trusted-ca-file"]),
    ("tls_cert", &["cert", "cert_file", "cert-file", "certfile"]),
    ("tls_key", &["key", "key_file", "key-file", "keyfile"]),
    ("tls_insecure", &["insecure-skip-tls-verify"]),
    ("connect_timeout", &["dial-timeout", "dial_timeout"]),
];

pub(crate) const NO_USER: &str =
    "there is a password but no user name; write `etcd://user:password@host` or set `username`";

pub(crate) fn parse(url: &ConnectUrl) -> Result<Config> {
    let scheme = url.scheme();
    if !matches!(scheme, "etcd" | "etcds") {
        return Err(Error::configuration(format!(
            "invalid scheme `{scheme}:`; use `etcd:` or `etcds:`"
        )));
    }
    let authority = parse_authority(url)?;
    let servers = authority.addresses(DEFAULT_PORT)?;
    let mut params = url.clone().into_params();
    for (name, aliases) in ALIASES {
        params.alias(name, aliases)?;
    }
    let settings = Settings::default().read(&mut params)?;
    let connect = parse_connect(&authority, &mut params, scheme == "etcds")?;
    let mut options = EtcdOptions::default();
    if let Some(prefix) = params.text_or_empty("prefix") {
        Prefix::new(&prefix)?;
        options.prefix = prefix;
    }
    options.names = Names::read(&mut params)?;
    params.finish(scheme)?;
    Ok(Config { servers, connect, settings, options })
}

/// Rejects the endpoint syntax of other etcd clients with an example. The examples do not quote the
/// URL, because any part of a malformed one may belong to a password.
fn parse_authority(url: &ConnectUrl) -> Result<Authority> {
    if url.rest().contains("://") {
        return Err(Error::configuration(
            "the hosts of an etcd URL have no scheme of their own; write \
             `etcd://host1:2379,host2:2379` for `http://` endpoints, or `etcds://host1:2379,\
             host2:2379` for `https://` endpoints",
        ));
    }
    let authority = Authority::with_folders(url)?;
    if authority.hosts().is_empty() {
        return Err(Error::configuration(
            "the etcd URL has no host, and `ETCDCTL_ENDPOINTS` is not read; list the endpoints as \
             `name:port`, as in `etcd://host1:2379,host2:2379`",
        ));
    }
    if authority.path().is_some() {
        return Err(Error::configuration(
            "an etcd URL cannot have a path; set the key prefix as in \
             `etcd://host:2379?prefix=/app/`, and write a slash in a password as `%2F`",
        ));
    }
    Ok(authority)
}

fn parse_connect(authority: &Authority, params: &mut Params, tls: bool) -> Result<ConnectConfig> {
    // A user without a password is checked when connecting, because a provider may supply one.
    let login = authority.login(params)?;
    if login.has_password() && login.username().is_none() {
        return Err(Error::configuration(NO_USER));
    }
    let tls = TlsFiles::read(params, tls, "write `etcds:`")?;
    let tls_insecure = params.flag("tls_insecure")?.unwrap_or(false);
    if tls_insecure && tls.as_ref().is_none_or(|files| files.ca.is_some()) {
        return Err(Error::configuration(
            "`tls_insecure=true` skips the verification of a TLS certificate, so it requires \
             `etcds:` and cannot be combined with `tls_ca`",
        ));
    }
    Ok(ConnectConfig { login, tls, tls_insecure, connect_timeout: params.connect_timeout()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockkit_core::{Credentials, DistributedLock as _, Memory};
    use proptest::prelude::*;

    fn config(url: &str) -> Result<Config> {
        parse(&ConnectUrl::parse(url)?)
    }

    fn address(host: &str, port: u16) -> Address {
        Address { host: host.to_owned(), port }
    }

    #[test]
    fn parses_hosts_ports_and_parameters() {
        let one = config("etcd://h").unwrap();
        assert_eq!(one.servers, [address("h", 2379)]);
        assert_eq!((one.connect.tls, one.options.prefix.as_str()), (None, "lockkit:"));
        let three = config("etcds://a,b:1,[::1]:7?prefix=&tls_ca=/ca").unwrap();
        assert_eq!(three.servers, [address("a", 2379), address("b", 1), address("::1", 7)]);
        assert_eq!(three.connect.tls.unwrap().ca.unwrap().to_str(), Some("/ca"));
        assert_eq!(three.options.prefix, "");
    }

    #[test]
    fn accepts_the_option_names_of_etcdctl() {
        let connect = config("etcds://h?cacert=/a&cert=/c&key=/k&dial-timeout=3s").unwrap().connect;
        let files = TlsFiles { ca: Some("/a".into()), client: Some(("/c".into(), "/k".into())) };
        assert_eq!(connect.tls, Some(files));
        assert_eq!(connect.connect_timeout, Some(Duration::from_secs(3)));
        assert!(config("etcds://h?insecure-skip-tls-verify=true").unwrap().connect.tls_insecure);
        assert_eq!(config("etcd://a:1, b:2/").unwrap().servers.len(), 2);
    }

    #[tokio::test]
    async fn passwords_are_decoded_and_never_shown() {
        let lock = Memory::from_url(&ConnectUrl::parse("memory:").unwrap()).unwrap();
        for url in [
            "etcd://me%3Atoo:p%40ss@h",
            "etcd://me%3Atoo:p@ss@h",
            "etcd://h?username=me%3Atoo&password=p%40ss",
        ] {
            let config = config(url).unwrap();
            let credentials = lock.core().credentials(&config.connect.login, Duration::ZERO).await;
            assert_eq!(credentials.unwrap(), Credentials::new("me:too", "p@ss"));
            let shown = format!("{config:?}");
            assert!(!shown.contains("p@ss") && !shown.contains("me:too"), "{shown}");
        }
    }

    #[test]
    fn errors_for_invalid_urls_include_a_hint() {
        for (url, hint) in [
            ("etcd:h", "etcd://localhost"),
            ("etcd://", "name:port"),
            ("etcd://h:0", "name:port"),
            ("etcd://h/x", "prefix="),
            ("etcd://a,a", "listed twice"),
            ("etcd://", "ETCDCTL_ENDPOINTS"),
            ("etcd://h/x/y", "prefix="),
            ("etcd://http://h:2379", "`etcd://host1:2379,host2:2379`"),
            ("etcd://u:hunter2@a,etcd://u:hunter2@b", "`etcd://host1:2379,host2:2379`"),
            ("etcd://u:hun/hunter2@h", "%2F"),
            ("etcd://h?tls_insecure=true", "etcds:"),
            ("etcds://h?tls_insecure=true&tls_ca=/x", "cannot be combined"),
            ("etcds://h?cacert=/x&tls_ca=/y", "given twice"),
            ("etcd://:p@h", "user:password"),
            ("etcd://u:p@h?password=q", "given twice"),
            ("etcd://h?tls_ca=/x", "etcds:"),
            ("etcds://h?tls_cert=/x", "must be set together"),
            ("etcd://h?names=plain", "`encoded`, `raw`"),
            ("etcd://h?db=1", "supported parameters: `acknowledge`, `connect_timeout`"),
        ] {
            let error = config(url).unwrap_err().to_string();
            assert!(error.contains(hint) && !error.contains("hunter2"), "{url}: {error}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(rest in "\\PC*") {
            if let Ok(url) = ConnectUrl::parse(&format!("etcd://{rest}")) {
                let _ = parse(&url);
            }
        }
    }
}
