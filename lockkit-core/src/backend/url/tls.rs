//! The TLS certificate and key files that URL parameters specify.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::backend::url::Params;
use crate::types::{Error, Result};
use crate::util;

/// The paths of the PEM files for a TLS connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA certificates that verify the server. `None` selects the system's root certificates.
    pub ca: Option<PathBuf>,
    /// The client certificate and its private key.
    pub client: Option<(PathBuf, PathBuf)>,
}

impl TlsFiles {
    /// Takes the parameters `tls_ca`, `tls_cert` and `tls_key`. Returns `None` unless TLS is
    /// `enabled`. `hint` is used in error messages and explains how to enable TLS.
    ///
    /// # Errors
    /// [`Error::Configuration`] if files are set while TLS is disabled, if only one of `tls_cert`
    /// and `tls_key` is set, or if a parameter contains PEM data instead of a path.
    pub fn read(params: &mut Params, enabled: bool, hint: &str) -> Result<Option<Self>> {
        let [ca, cert, key] =
            ["tls_ca", "tls_cert", "tls_key"].map(|name| path_parameter(params, name));
        let ca = ca?.map(PathBuf::from);
        let cert = cert?.map(PathBuf::from);
        let key = key?.map(PathBuf::from);
        if !enabled && (ca.is_some() || cert.is_some() || key.is_some()) {
            return Err(Error::configuration(format!(
                "TLS files are given for a connection without TLS; {hint}"
            )));
        }
        let client = match (cert, key) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            _ => {
                return Err(Error::configuration(
                    "URL parameters `tls_cert` and `tls_key` must be set together (client \
                     certificate and private key)",
                ));
            }
        };
        Ok(enabled.then_some(Self { ca, client }))
    }

    /// Reads the files, blocking the calling thread. Call it for each new connection to pick up
    /// rotated certificates.
    ///
    /// # Errors
    /// [`Error::Configuration`] if a file cannot be read.
    pub fn load(&self) -> Result<TlsPem> {
        let ca = self.ca.as_deref().map(|path| read_file("tls_ca", path)).transpose()?;
        let client = match &self.client {
            Some((cert, key)) => Some((read_file("tls_cert", cert)?, read_file("tls_key", key)?)),
            None => None,
        };
        Ok(TlsPem { ca, client })
    }

    /// The warning for a URL that turns certificate verification off.
    pub const UNVERIFIED: &str = "the server's TLS certificate is not verified, so an attacker on \
                                  the network can read the password and grant locks; set `tls_ca` \
                                  to the server's certificate authority instead";

    /// The error message for files that a driver cannot parse. Use it instead of the driver's
    /// error, which may quote the private key.
    pub const MALFORMED: &str = "the TLS files are malformed: expected PEM certificates in \
                                 `tls_ca` and `tls_cert`, and the client's private key in \
                                 `tls_key`";
}

/// The contents of [`TlsFiles`].
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPem {
    /// The CA certificates that verify the server, if configured.
    pub ca: Option<Vec<u8>>,
    /// The client certificate and its private key.
    pub client: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for TlsPem {
    /// Omits the contents, which include the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsPem").finish_non_exhaustive()
    }
}

/// Takes a path parameter. Rejects inline PEM data, because a later "file not found" error would
/// print the private key.
fn path_parameter(params: &mut Params, name: &'static str) -> Result<Option<String>> {
    let text = params.text(name)?;
    if text.as_ref().is_some_and(|text| text.contains("-----BEGIN")) {
        return Err(Error::configuration(format!(
            "URL parameter `{name}` takes the name of a PEM file, not its contents"
        )));
    }
    Ok(text)
}

fn read_file(name: &str, path: &Path) -> Result<Vec<u8>> {
    util::read_file(path, util::MAX_FILE_MIB).map_err(|e| {
        let path = util::redact_path(path);
        Error::configuration(format!("URL parameter `{name}`: cannot read `{path}`: {e}"))
    })
}
