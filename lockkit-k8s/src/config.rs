//! Options and URL parsing.

use std::path::PathBuf;
use std::time::Duration;

use lockkit_core::url::ConnectUrl;
use lockkit_core::{Error, Names, Result, Settings};

/// Options of the Kubernetes backend. Each has a URL parameter of the same name, except `namespace`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct K8sOptions {
    /// The namespace of the Leases. Default: that of the pod or the kubeconfig's context.
    pub namespace: Option<String>,
    /// Separates sets of locks within the namespace. At most 128 bytes. Default: empty.
    pub prefix: String,
    /// How Leases are named. By default, any key is valid and the name contains its hash. With
    /// [`Names::Raw`], the name is the prefix followed by the key, as a client-go elector needs.
    ///
    /// With raw names, `connect` checks no verb, so that a Role can be limited to one Lease with
    /// `resourceNames`. They have these limits:
    ///
    /// - A name has at most 253 characters: lower-case letters, digits, and inner hyphens and dots. It must
    ///   not start with `lockkit.`.
    /// - A Lease with `strategy` or `preferredHolder` is refused, because it belongs to a coordinated
    ///   leader election.
    /// - Another program's claim has no fencing token, and its identity is shown as the label.
    /// - client-go before 1.27 applies its own lease duration, 15 s by default, to every holder.
    /// - A client-go leader with `ReleaseOnCancel` that was paused, replaced and then terminated clears its
    ///   successor's Lease.
    pub names: Names,
    /// The most that the clocks of the cluster's API servers may differ, or step forward. It delays
    /// the takeover of a Lease that the client has not observed for a whole TTL. Default: 2 s.
    ///
    /// The client corrects for a proxy whose `Date` header is ahead, but a lead below 2 s goes undetected
    /// and counts against this value. `lockkit doctor` warns of a difference above 1 s regardless of it.
    pub clock_skew: Duration,
}

impl Default for K8sOptions {
    fn default() -> Self {
        Self {
            namespace: None,
            prefix: String::new(),
            names: Names::Encoded,
            clock_skew: Duration::from_secs(2),
        }
    }
}

/// A parsed URL.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) source: Source,
    pub(crate) settings: Settings,
    pub(crate) options: K8sOptions,
}

/// Where the server's address and the credentials come from.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    pub(crate) kubeconfig: Option<PathBuf>,
    pub(crate) context: Option<String>,
}

pub(crate) fn parse(url: &ConnectUrl) -> Result<Config> {
    let scheme = url.scheme();
    if scheme != "k8s" {
        return Err(Error::configuration(format!("invalid scheme `{scheme}:`; use `k8s:`")));
    }
    let namespace = url.rest().strip_prefix("//").unwrap_or(url.rest());
    let namespace = namespace.strip_suffix('/').unwrap_or(namespace);
    let namespace = (!namespace.is_empty()).then(|| check_namespace(namespace)).transpose()?;

    let mut params = url.clone().into_params();
    let settings = Settings::default().read(&mut params)?;
    let source = Source {
        kubeconfig: params.text("kubeconfig")?.map(PathBuf::from),
        context: params.text("context")?,
    };
    let defaults = K8sOptions::default();
    let options = K8sOptions {
        namespace: namespace.map(str::to_owned),
        prefix: params.text_or_empty("prefix").unwrap_or(defaults.prefix),
        names: Names::read(&mut params)?.unwrap_or(defaults.names),
        clock_skew: params.duration("clock_skew")?.unwrap_or(defaults.clock_skew),
    };
    params.finish("k8s")?;
    Ok(Config { source, settings, options })
}

/// The error does not quote `namespace`, which may be a host with a password.
pub(crate) fn check_namespace(namespace: &str) -> Result<&str> {
    if namespace.len() <= 63 && is_dns_label(namespace) {
        return Ok(namespace);
    }
    Err(Error::configuration(
        "invalid namespace: expected at most 63 lower-case letters, digits and inner hyphens, as in \
         `k8s://default`; the server's address comes from the pod or the kubeconfig",
    ))
}

/// Checks the characters of an RFC 1123 label, but not its length.
pub(crate) fn is_dns_label(text: &str) -> bool {
    !text.is_empty()
        && text.trim_matches('-') == text
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}
