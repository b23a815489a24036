//! Parses `zk:` and `zks:` URLs into addresses, credentials and options.

mod acl;
mod options;

use std::fmt;
use std::time::Duration;

use lockkit_core::url::{Address, Authority, ConnectUrl, Params, TlsFiles};
use lockkit_core::{Error, Prefix, Result, Settings};
use zookeeper_client::Acls;

pub use options::{Layout, ZkOptions};

/// A parsed URL.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) servers: Vec<Address>,
    /// The path under which all nodes are stored, without a trailing slash.
    pub(crate) root: String,
    pub(crate) connect: ConnectOptions,
    pub(crate) settings: Settings,
    pub(crate) options: ZkOptions,
}

/// Credentials and transport settings.
#[derive(Clone, Default)]
pub(crate) struct ConnectOptions {
    /// The user name and password.
    pub(crate) credentials: Option<(String, String)>,
    pub(crate) scheme: AuthScheme,
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) connect_timeout: Option<Duration>,
}

/// The value of the `auth` URL parameter.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum AuthScheme {
    #[default]
    Digest,
    Sasl,
}

impl fmt::Debug for ConnectOptions {
    /// Omits credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectOptions")
            .field("scheme", &self.scheme)
            .field("tls", &self.tls)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

pub(crate) const DEFAULT_PORT: u16 = 2181;

pub(crate) fn parse(url: &ConnectUrl) -> Result<Config> {
    let scheme = url.scheme();
    if !matches!(scheme, "zk" | "zks") {
        return Err(Error::configuration(format!(
            "invalid URL scheme: expected `zk:` or `zks:`, found `{scheme}:`"
        )));
    }
    let authority = Authority::with_folders(url)?;
    let servers = authority.addresses(DEFAULT_PORT)?;
    let root = parse_root(authority.path())?;
    let mut params = url.clone().into_params();
    let settings = Settings::default().read(&mut params)?;
    let credentials = match authority.credentials(&mut params)? {
        (Some(name), Some(password)) => Some((name, password)),
        (None, Some(_)) => {
            return Err(Error::configuration(
                "the URL has a password but no user name; use `user:password@host`",
            ));
        }
        (_, None) => None,
    };
    let schemes = [("digest", AuthScheme::Digest), ("sasl", AuthScheme::Sasl)];
    let auth = params.choice("auth", &schemes)?;
    if auth.is_some() && credentials.is_none() {
        return Err(Error::configuration(
            "URL parameter `auth` requires credentials; use `user:password@host`",
        ));
    }
    let tls = TlsFiles::read(&mut params, scheme == "zks", "use `zks:`")?;
    if tls.as_ref().is_some_and(|files| files.ca.is_none()) {
        return Err(Error::configuration(
            "`zks:` requires `tls_ca`, the PEM file of the servers' certificate authority",
        ));
    }
    let connect_timeout = params.duration("connect_timeout")?;
    let options = parse_options(&mut params, credentials.is_some())?;
    params.finish(scheme)?;
    let connect =
        ConnectOptions { credentials, scheme: auth.unwrap_or_default(), tls, connect_timeout };
    Ok(Config { servers, root, connect, settings, options })
}

fn parse_options(params: &mut Params, has_credentials: bool) -> Result<ZkOptions> {
    let mut options = ZkOptions::default();
    if let Some(prefix) = params.text_or_empty("prefix") {
        Prefix::new(&prefix)?;
        options.prefix = prefix;
    }
    let layouts = [("lock", Layout::Lock), ("rw", Layout::ReadWrite)];
    options.layout = params.choice("layout", &layouts)?.unwrap_or_default();
    match params.text("acl")?.as_deref() {
        None | Some("world") => {}
        Some("creator") if has_credentials => options.acl = Acls::creator_all().to_vec(),
        Some("creator") => {
            return Err(Error::configuration(
                "URL parameter `acl=creator` requires credentials; use `user:password@host`",
            ));
        }
        Some(list) => options.acl = acl::parse(list)?,
    }
    Ok(options)
}

/// Validates the URL's path and converts it to an absolute ZooKeeper path.
fn parse_root(path: Option<&str>) -> Result<String> {
    let path = path.unwrap_or_default();
    let path = path.strip_suffix('/').unwrap_or(path);
    if path.is_empty() {
        return Ok(String::new());
    }
    let is_valid = |part: &str| {
        !matches!(part, "" | "." | "..")
            && !part.chars().any(|c| {
                c.is_control() || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..='\u{ffff}')
            })
    };
    if !path.split('/').all(is_valid) {
        return Err(Error::configuration(
            "the URL's path is not a valid ZooKeeper path; use a path such as `/app/locks`",
        ));
    }
    Ok(format!("/{path}"))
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
    fn parses_valid_urls() {
        let one = config("zk://h").unwrap();
        assert_eq!((one.servers, one.root.as_str()), (vec![address("h", 2181)], ""));
        assert_eq!(one.options, ZkOptions::default());
        let three = config("zks://a,b:1,[::1]:7/app/l%20x/?prefix=&layout=rw&tls_ca=/ca").unwrap();
        assert_eq!(three.servers, [address("a", 2181), address("b", 1), address("::1", 7)]);
        assert_eq!((three.root.as_str(), three.options.prefix.as_str()), ("/app/l x", ""));
        assert_eq!(three.options.layout, Layout::ReadWrite);
        let creator = config("zk://u:p@h?acl=creator").unwrap();
        assert_eq!(creator.options.acl, *Acls::creator_all());
    }

    #[test]
    fn passwords_are_decoded_and_never_shown() {
        for url in ["zk://me%3Atoo:p%40ss@h", "zk://h?username=me%3Atoo&password=p%40ss&auth=sasl"]
        {
            let config = config(url).unwrap();
            let credentials = config.connect.credentials.clone().unwrap();
            assert_eq!(credentials, ("me:too".to_owned(), "p@ss".to_owned()));
            let shown = format!("{config:?}");
            assert!(!shown.contains("p@ss") && !shown.contains("me:too"), "{shown}");
        }
    }

    #[test]
    fn errors_for_invalid_urls_name_the_remedy() {
        for (url, hint) in [
            ("zk:h", "zk://localhost"),
            ("zk://", "name:port"),
            ("zk://h//x", "/app/locks"),
            ("zk://h/a/../x", "/app/locks"),
            ("zk://a,a", "listed twice"),
            ("zk://u:p/w@h/x", "%2F"),
            ("zk://u@h", "user:password"),
            ("zk://:p@h", "user:password"),
            ("zk://h?auth=sasl", "user:password"),
            ("zk://h?acl=creator", "user:password"),
            ("zk://h?acl=bob", "world:anyone:cdrwa"),
            ("zk://h?layout=x", "`lock`, `rw`"),
            ("zk://h?prefix=/x", "locks/"),
            ("zk://h?tls_ca=/x", "zks:"),
            ("zks://h", "tls_ca"),
            ("zk://h?db=1", "supported parameters: `acl`"),
        ] {
            let result = config(url).and_then(|config| {
                let prefix = Prefix::new(&config.options.prefix)?;
                crate::format::names::Namespace::new(&config.root, &prefix, config.options.layout)
            });
            let error = result.unwrap_err().to_string();
            assert!(error.contains(hint), "{url}: {error}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(rest in "\\PC*") {
            if let Ok(url) = ConnectUrl::parse(&format!("zk://{rest}")) {
                let _ = parse(&url);
            }
        }
    }
}
