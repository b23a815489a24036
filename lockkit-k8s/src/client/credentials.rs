//! Loads the server's address and the credentials from a kubeconfig or the pod's service account.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use http::HeaderValue;
use k8s_openapi::ByteString;
use kube::client::ConfigExt;
use kube::client::middleware::AuthLayer;
use kube::config::AuthInfo;
use lockkit_core::support::MAX_FILE_MIB;
use lockkit_core::support::tls::{check_certificate_version, client_config, provider};
use lockkit_core::url::TlsPem;
use lockkit_core::{BootInstant, Core, Error, Result};
use rustls::ClientConfig;
use secrecy::ExposeSecret;

use super::kubeconfig::{self, unsupported};
use super::plugin;
use crate::config::Source;
use crate::error::describe_auth_error;

const UNVERIFIED: &str = "the kubeconfig sets `insecure-skip-tls-verify`, so an attacker on the \
                          network can read the token and grant locks; set `certificate-authority`";

/// How often a token file is read. The kubelet replaces a token at least two minutes before its end.
const TOKEN_FILE_INTERVAL: Duration = Duration::from_secs(60);

/// A snapshot of the files, and of a credential plugin's output.
pub(super) struct Credentials {
    pub(super) config: kube::Config,
    /// The `Authorization` header of a bearer token. Connections do not depend on it.
    pub(super) token: Option<HeaderValue>,
    /// Any other kind of authentication.
    pub(super) auth: Option<AuthLayer>,
    pub(super) tls: Option<ClientConfig>,
    /// Changes if new connections would be opened differently.
    pub(super) transport_digest: u64,
    /// When the token should be replaced.
    pub(super) refresh_at: BootInstant,
}

impl Credentials {
    /// Blocks. Pins the context in `source`, so that `kubectl config use-context` does not affect
    /// later loads.
    pub(super) fn load(source: &mut Source, core: &Core) -> Result<Self> {
        let mut config = kubeconfig::load(source)?;
        let user = &mut config.auth_info;
        // kube would neither trim the token nor ignore a file that is being rewritten.
        let token_file = user.token_file.take();
        let mut refresh_at = BootInstant::FAR_FUTURE;
        if let Some(path) = &token_file {
            refresh_at = BootInstant::now() + TOKEN_FILE_INTERVAL;
            // As in kubectl, `token` is only the fallback.
            match read_token(path) {
                Ok(token) => user.token = Some(token.into()),
                Err(error) if user.token.is_none() => return Err(error),
                Err(_) => {}
            }
        }
        let has_login =
            user.auth_provider.is_some() || user.username.is_some() && user.password.is_some();
        if let Some(exec) = user.exec.take()
            && !has_login
            && user.token.is_none()
        {
            let issued = plugin::run(&exec)?;
            let token = issued.token;
            let token =
                token.ok_or_else(|| unsupported("a credential plugin that returns no token"))?;
            user.token = Some(token.into());
            if let Some(lifetime) = issued.lifetime {
                refresh_at =
                    BootInstant::now() + (lifetime - TOKEN_FILE_INTERVAL.min(lifetime / 2));
            }
        }
        let token = match user.token.take() {
            Some(token) if !has_login => Some(bearer(token.expose_secret())?),
            _ => None,
        };
        let mut digest = DefaultHasher::new();
        (&user.username, user.password.as_ref().map(ExposeSecret::expose_secret)).hash(&mut digest);
        let auth = load_auth(&config)?;
        let uses_tls = config.cluster_url.scheme_str() != Some("http");
        let tls = uses_tls.then(|| load_tls(&config, core, &mut digest)).transpose()?;
        Ok(Self { config, token, auth, tls, transport_digest: digest.finish(), refresh_at })
    }
}

fn read_token(path: &str) -> Result<String> {
    let token = String::from_utf8_lossy(&read_file(path)?).trim().to_owned();
    if token.is_empty() {
        return Err(Error::configuration(format!("the token file `{path}` is empty")));
    }
    Ok(token)
}

fn invalid_token() -> Error {
    Error::configuration("the Kubernetes token contains invalid characters")
}

fn bearer(token: &str) -> Result<HeaderValue> {
    if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid_token());
    }
    let mut header =
        HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| invalid_token())?;
    header.set_sensitive(true);
    Ok(header)
}

/// kube panics if an `auth-provider` has a token that is not a valid header value.
fn load_auth(config: &kube::Config) -> Result<Option<AuthLayer>> {
    let auth =
        catch_unwind(AssertUnwindSafe(|| config.auth_layer())).map_err(|_| invalid_token())?;
    auth.map_err(|error| match error {
        kube::Error::Auth(error) => Error::configuration(describe_auth_error(&error)),
        _ => Error::configuration("the kubeconfig's user is invalid"),
    })
}

fn load_tls(config: &kube::Config, core: &Core, digest: &mut impl Hasher) -> Result<ClientConfig> {
    let AuthInfo {
        client_certificate_data, client_certificate, client_key_data, client_key, ..
    } = &config.auth_info;
    let certificate = load_pem(client_certificate_data.as_deref(), client_certificate.as_deref())?;
    let key_data = client_key_data.as_ref().map(ExposeSecret::expose_secret);
    let client = match (certificate, load_pem(key_data, client_key.as_deref())?) {
        (None, None) => None,
        // A missing half is reported as malformed.
        (certificate, key) => Some((certificate.unwrap_or_default(), key.unwrap_or_default())),
    };
    // kube has already decoded the CA certificates. An empty list must not select the system's.
    let ca =
        config.root_cert.as_ref().map(|roots| roots.iter().flat_map(|der| to_pem(der)).collect());
    (&config.root_cert, &client, &config.tls_server_name, config.accept_invalid_certs).hash(digest);
    if config.accept_invalid_certs {
        core.warn(UNVERIFIED);
    }
    // Reported separately, because the other errors name URL parameters.
    provider()?;
    if let Some((certificate, _)) = &client {
        check_certificate_version(certificate)?;
    }
    client_config(&TlsPem { ca, client }, !config.accept_invalid_certs).map_err(|_| {
        Error::configuration(
            "the cluster's CA certificate is missing or malformed, or the client's certificate and \
             key are not a valid pair",
        )
    })
}

fn to_pem(der: &[u8]) -> Vec<u8> {
    let base64 = serde_json::to_value(ByteString(der.to_vec())).unwrap_or_default();
    let base64 = base64.as_str().unwrap_or_default();
    format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n").into_bytes()
}

fn load_pem(base64: Option<&str>, path: Option<&str>) -> Result<Option<Vec<u8>>> {
    let Some(base64) = base64 else { return path.map(read_file).transpose() };
    let decoded = serde_json::from_value::<ByteString>(base64.into());
    let invalid = |_| Error::configuration("the kubeconfig's certificate or key is not base64");
    Ok(Some(decoded.map_err(invalid)?.0))
}

fn read_file(path: &str) -> Result<Vec<u8>> {
    lockkit_core::support::read_file(Path::new(path), MAX_FILE_MIB)
        .map_err(|e| Error::configuration(format!("cannot read `{path}`: {e}")))
}
