//! A blocking client for the Kubernetes API, based on `curl`.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::servers::{Program, Result, ServerError};

const CURL: Program = Program { name: "curl", package: "curl" };

/// The response to a [`KubeApi`] request.
#[derive(Debug, Clone)]
pub struct KubeResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The JSON body. Any other body becomes a JSON string.
    pub body: Value,
}

/// Sends requests to a test server with one user's credentials. It shares no code with the backend
/// under test.
#[derive(Debug, Clone)]
pub struct KubeApi {
    pub(super) address: SocketAddr,
    pub(super) authority: PathBuf,
    pub(super) token_file: PathBuf,
}

impl KubeApi {
    /// Reads a file that [`write_kubeconfig`](Self::write_kubeconfig) wrote, for use in a process
    /// that did not start the server.
    ///
    /// # Errors
    /// If the file is missing or has another form.
    pub fn from_kubeconfig(path: &Path) -> Result<Self> {
        let config: Value = serde_json::from_slice(&std::fs::read(path)?).unwrap_or_default();
        let text = |pointer| config.pointer(pointer)?.as_str();
        let parse = || {
            let server = text("/clusters/0/cluster/server")?;
            Some(Self {
                address: server.strip_prefix("https://")?.parse().ok()?,
                authority: text("/clusters/0/cluster/certificate-authority")?.into(),
                token_file: text("/users/0/user/tokenFile")?.into(),
            })
        };
        parse()
            .ok_or_else(|| ServerError::new(format!("{} is not a test kubeconfig", path.display())))
    }

    /// Returns the same client with another address, such as that of a proxy.
    #[must_use]
    pub fn via(&self, address: SocketAddr) -> Self {
        Self { address, ..self.clone() }
    }

    /// Writes a kubeconfig with this client's address and credentials. Its only context is `test`.
    /// The file appears atomically.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_kubeconfig(&self, path: &Path, namespace: &str) -> Result<()> {
        let server = format!("https://{}", self.address);
        let cluster = json!({ "server": server, "certificate-authority": self.authority });
        let context = json!({ "cluster": "test", "user": "test", "namespace": namespace });
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{ "name": "test", "cluster": cluster }],
            "users": [{ "name": "test", "user": { "tokenFile": self.token_file } }],
            "contexts": [{ "name": "test", "context": context }],
        });
        super::replace_file(path, &config.to_string())
    }

    /// Sends a request and returns the response, whatever its status. A `PATCH` is a JSON merge
    /// patch. A `body` that is a string is sent as a YAML document.
    ///
    /// # Errors
    /// If no response arrives within 60 s.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<KubeResponse> {
        let token = std::fs::read_to_string(&self.token_file)?;
        let (media_type, body) = match body {
            Some(Value::String(yaml)) => ("yaml", Some(yaml.clone())),
            _ if method == "PATCH" => ("merge-patch+json", body.map(Value::to_string)),
            _ => ("json", body.map(Value::to_string)),
        };
        let mut command = Command::new(CURL.find()?);
        command
            .args(["--disable", "--silent", "--show-error", "--globoff", "--noproxy", "*"])
            .args(["--max-time", "60", "--write-out", "\n%{http_code}", "--request", method])
            .args(["--header", &format!("Authorization: Bearer {token}")])
            .args(["--header", &format!("Content-Type: application/{media_type}")])
            .args(body.iter().flat_map(|_| ["--data-binary", "@-"]))
            .arg("--cacert")
            .arg(&self.authority)
            .arg(format!("https://{}{path}", self.address));
        let mut curl =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if let (Some(mut stdin), Some(body)) = (curl.stdin.take(), body) {
            stdin.write_all(body.as_bytes())?;
        }
        let output = curl.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let response = text.rsplit_once('\n').and_then(|(body, status)| {
            let body = serde_json::from_str(body).unwrap_or_else(|_| body.into());
            Some(KubeResponse { status: status.parse().ok()?, body })
        });
        if output.status.success()
            && let Some(response) = response
        {
            return Ok(response);
        }
        let error = String::from_utf8_lossy(&output.stderr);
        Err(ServerError::new(format!("{method} {path}: {}", error.trim_end())))
    }

    /// Like [`request`](Self::request), but returns only the body.
    ///
    /// # Errors
    /// Also if the status is not 2xx.
    pub fn call(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
        match self.request(method, path, body)? {
            KubeResponse { status: 200..300, body } => Ok(body),
            KubeResponse { status, body } => {
                Err(ServerError::new(format!("{method} {path}: status {status}: {body}")))
            }
        }
    }

    /// Returns the Leases in `namespace`.
    ///
    /// # Errors
    /// If the request fails.
    pub fn leases(&self, namespace: &str) -> Result<Vec<Value>> {
        let list = self.call("GET", &leases_path(namespace), None)?;
        Ok(list["items"].as_array().cloned().unwrap_or_default())
    }
}

pub(super) fn leases_path(namespace: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases")
}
