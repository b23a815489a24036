//! Selects TCP, TLS or a Unix socket, from lockkit's TLS parameters and those of other clients.

use std::path::PathBuf;

use lockkit_core::url::{Params, TlsFiles};
use lockkit_core::{Error, Result};

use super::servers::Location;

/// How connections reach the servers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Transport {
    #[default]
    Tcp,
    Tls {
        files: TlsFiles,
        verify: bool,
    },
    Unix(PathBuf),
    /// The `redis` crate opens the connections, because the certificates of the application's
    /// client are private to it.
    Driver,
}

/// A keyword of a parameter, in lower case, and its meaning.
type Keywords = &'static [(&'static str, bool)];

/// The spellings that redis-py and go-redis accept.
const BOOLEAN: Keywords = &[
    ("true", true),
    ("false", false),
    ("1", true),
    ("0", false),
    ("yes", true),
    ("no", false),
    ("t", true),
    ("f", false),
];

/// Whether a value of `ssl_cert_reqs` skips verification. For a TLS client, Python treats
/// `optional` as `required`.
const CERT_REQS: Keywords = &[
    ("required", false),
    ("none", true),
    ("optional", false),
    ("cert_required", false),
    ("cert_none", true),
    ("cert_optional", false),
];

/// Whether a value of Lettuce's `verifyPeer` skips verification.
const VERIFY_PEER: Keywords = &[("full", false), ("none", true), ("ca", false)];

/// Takes the TLS parameters. Adds to `warnings` if they weaken the transport's security.
pub(super) fn parse(
    params: &mut Params,
    location: &Location,
    warnings: &mut Vec<&'static str>,
) -> Result<Transport> {
    params.alias("tls", &["ssl"])?;
    params.alias("tls_ca", &["ssl_ca_certs"])?;
    params.alias("tls_cert", &["ssl_certfile"])?;
    params.alias("tls_key", &["ssl_keyfile"])?;
    let enabled = keyword("tls", params.text("tls")?, BOOLEAN)?.unwrap_or(location.tls);
    if location.tls && !enabled {
        return Err(Error::configuration(
            "the URL's scheme requires TLS, but `tls` or `ssl` turns it off; remove one of them",
        ));
    }
    let remedy = match location.socket {
        Some(_) => "a Unix socket does not support TLS",
        None => "use `rediss:` or add `tls=true`",
    };
    let files = TlsFiles::read(params, enabled, remedy)?;
    let verify = verification(params)?;
    match (files, &location.socket) {
        (Some(_), Some(_)) => Err(Error::configuration(format!("{remedy}; remove `tls` or `ssl`"))),
        (None, _) if verify.is_some() => Err(Error::configuration(format!(
            "certificate verification is configured for a connection without TLS; {remedy}"
        ))),
        (None, Some(path)) => Ok(Transport::Unix(path.clone())),
        (None, None) => Ok(Transport::Tcp),
        (Some(files), None) if verify == Some(false) => {
            if files.ca.is_some() {
                return Err(Error::configuration(
                    "the URL sets `tls_ca`, but also turns certificate verification off; remove \
                     one of them",
                ));
            }
            warnings.push(TlsFiles::UNVERIFIED);
            Ok(Transport::Tls { files, verify: false })
        }
        (Some(files), None) => Ok(Transport::Tls { files, verify: true }),
    }
}

/// Returns whether the URL turns certificate verification on or off, or `None` if it does neither.
fn verification(params: &mut Params) -> Result<Option<bool>> {
    let verify_peer = params.take_foreign("verifyPeer");
    let chain_only = verify_peer.as_ref().is_some_and(|value| value.eq_ignore_ascii_case("ca"));
    let check_host = params.take_foreign("ssl_check_hostname");
    let check_host = keyword("ssl_check_hostname", check_host, BOOLEAN)?;
    let skips = [
        keyword("tls_insecure", params.text("tls_insecure")?, BOOLEAN)?,
        keyword("skip_verify", params.take_foreign("skip_verify"), BOOLEAN)?,
        keyword("ssl_cert_reqs", params.take_foreign("ssl_cert_reqs"), CERT_REQS)?,
        keyword("verifyPeer", verify_peer, VERIFY_PEER)?,
    ];
    let off = skips.contains(&Some(true));
    let on = skips.contains(&Some(false)) || check_host == Some(true);
    if on && off {
        return Err(Error::configuration(
            "the URL turns certificate verification both on and off; keep only one of \
             `tls_insecure`, `skip_verify`, `ssl_cert_reqs`, `ssl_check_hostname` and `verifyPeer`",
        ));
    }
    if !off && (chain_only || check_host == Some(false)) {
        return Err(Error::configuration(
            "`ssl_check_hostname=false` and `verifyPeer=CA` are not supported: a certificate is \
             always verified together with the host name; use a host that the certificate names, \
             or skip all verification with `tls_insecure=true`",
        ));
    }
    Ok((on || off).then_some(on))
}

/// Looks up `value` regardless of case.
fn keyword(name: &str, value: Option<String>, keywords: Keywords) -> Result<Option<bool>> {
    let Some(value) = value else { return Ok(None) };
    let found = keywords.iter().find(|(keyword, _)| keyword.eq_ignore_ascii_case(&value));
    found.map(|(_, meaning)| Some(*meaning)).ok_or_else(|| {
        let usual: Vec<_> = keywords.iter().take(2).map(|(word, _)| format!("`{word}`")).collect();
        Error::configuration(format!("URL parameter `{name}` must be {}", usual.join(" or ")))
    })
}
