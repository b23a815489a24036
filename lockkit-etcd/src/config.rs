//! Options and URL parsing.

use std::fmt;
use std::time::Duration;

use lockkit_core::url::{Address, Authority, ConnectUrl, TlsFiles};
use lockkit_core::{Error, Prefix, Result, Settings};

/// Options of the etcd backend. Each has a URL parameter of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdOptions {
    /// The prefix of every key, at most 128 bytes. Default: `lockkit:`. Leave it empty to share
    /// locks with `etcdctl lock` under the same name.
    pub prefix: String,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self { prefix: Prefix::DEFAULT.to_owned() }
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

#[derive(Clone, Default)]
pub(crate) struct ConnectConfig {
    /// The user name and password.
    pub(crate) user: Option<(String, String)>,
    pub(crate) tls: Option<TlsFiles>,
    /// Defaults to `op_timeout`.
    pub(crate) connect_timeout: Option<Duration>,
}

impl fmt::Debug for ConnectConfig {
    /// Omits the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectConfig")
            .field("tls", &self.tls)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

pub(crate) const DEFAULT_PORT: u16 = 2379;

pub(crate) fn parse(url: &ConnectUrl) -> Result<Config> {
    let scheme = url.scheme();
    if !matches!(scheme, "etcd" | "etcds") {
        return Err(Error::configuration(format!(
            "invalid scheme `{scheme}:`; use `etcd:` or `etcds:`"
        )));
    }
    let authority = Authority::of(url)?;
    if authority.path().is_some() {
        return Err(Error::configuration(
            "an etcd URL cannot have a path; use `prefix=` to set the key prefix",
        ));
    }
    let servers = authority.addresses(DEFAULT_PORT)?;
    let mut params = url.clone().into_params();
    let settings = Settings::default().read(&mut params)?;
    let user = match authority.credentials(&mut params)? {
        (Some(name), Some(password)) => Some((name, password)),
        (None, Some(_)) => {
            return Err(Error::configuration(
                "the URL has a password but no user name; write `user:password@host`",
            ));
        }
        (_, None) => None,
    };
    let tls = TlsFiles::read(&mut params, scheme == "etcds", "write `etcds:`")?;
    let connect_timeout = params.duration("connect_timeout")?;
    let mut options = EtcdOptions::default();
    if let Some(prefix) = params.text_or_empty("prefix") {
        Prefix::new(&prefix)?;
        options.prefix = prefix;
    }
    params.finish(scheme)?;
    let connect = ConnectConfig { user, tls, connect_timeout };
    Ok(Config { servers, connect, settings, options })
}

#[cfg(test)]
mod tests {
    use super::*;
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
    fn passwords_are_decoded_and_never_shown() {
        for url in ["etcd://me%3Atoo:p%40ss@h", "etcd://h?username=me%3Atoo&password=p%40ss"] {
            let config = config(url).unwrap();
            let user = config.connect.user.clone().unwrap();
            assert_eq!(user, ("me:too".to_owned(), "p@ss".to_owned()));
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
            ("etcd://u:p@ss@h", "%40"),
            ("etcd://u@h", "user:password"),
            ("etcd://:p@h", "user:password"),
            ("etcd://u:p@h?password=q", "given twice"),
            ("etcd://h?tls_ca=/x", "etcds:"),
            ("etcds://h?tls_cert=/x", "must be set together"),
            ("etcd://h?db=1", "supported parameters: `connect_timeout`"),
        ] {
            let error = config(url).unwrap_err().to_string();
            assert!(error.contains(hint), "{url}: {error}");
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
