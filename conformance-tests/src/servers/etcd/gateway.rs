//! An admin client for etcd's JSON gateway.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Mutex;
use serde_json::{Value, json};

use super::ROOT;
use crate::servers::http::{Request, Response};
use crate::servers::{Result, ServerError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects over a Unix socket, so that a test's proxies and TLS settings do not affect it.
#[derive(Debug, Clone)]
pub(super) struct Gateway {
    socket: PathBuf,
    auth: Arc<Mutex<AuthState>>,
}

#[derive(Debug, Default)]
struct AuthState {
    enabled: bool,
    token: Option<String>,
}

impl Gateway {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket, auth: Arc::default() }
    }

    /// Authenticates later calls as [`ROOT`].
    pub(super) fn enable_auth(&self) {
        self.auth.lock().enabled = true;
    }

    /// Calls an API method, such as `kv/range` or `lease/grant`.
    pub(super) fn call(&self, method: &str, body: &Value) -> Result<Value> {
        self.call_within(method, body, REQUEST_TIMEOUT)
    }

    /// Like [`call`](Self::call), with a custom timeout.
    pub(super) fn call_within(
        &self,
        method: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<Value> {
        let mut outcome = self.post(method, body, timeout);
        // Authenticate again if the auth token has expired or predates a restart.
        if outcome.as_ref().is_err_and(|error| error.to_string().contains("auth")) {
            let stale_token = self.auth.lock().token.take();
            if stale_token.is_some() {
                outcome = self.post(method, body, timeout);
            }
        }
        outcome.map_err(|error| error.during(&format!("`{method}`")))
    }

    /// Fetches a plain HTTP endpoint, such as `/health`.
    pub(super) fn get(&self, path: &str) -> Result<String> {
        let request = Request { method: "GET", path, authorization: None, body: "" };
        let response = request.send(&self.socket, REQUEST_TIMEOUT)?;
        if response.status == 200 { Ok(response.body) } else { Err(response_error(&response)) }
    }

    fn post(&self, method: &str, body: &Value, timeout: Duration) -> Result<Value> {
        let token = self.token(timeout)?;
        self.post_as(token.as_deref(), method, body, timeout)
    }

    fn post_as(
        &self,
        token: Option<&str>,
        method: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<Value> {
        let path = format!("/v3/{method}");
        let body = body.to_string();
        let request = Request { method: "POST", path: &path, authorization: token, body: &body };
        let response = request.send(&self.socket, timeout)?;
        if response.status != 200 {
            return Err(response_error(&response));
        }
        serde_json::from_str(&response.body).map_err(|error| ServerError::new(error.to_string()))
    }

    /// Returns the cached or a new auth token, or `None` if authentication is disabled.
    fn token(&self, timeout: Duration) -> Result<Option<String>> {
        let mut auth = self.auth.lock();
        if auth.enabled && auth.token.is_none() {
            let (name, password) = ROOT;
            let credentials = json!({ "name": name, "password": password });
            let response = self.post_as(None, "auth/authenticate", &credentials, timeout)?;
            auth.token = response["token"].as_str().map(str::to_owned);
        }
        Ok(auth.token.clone())
    }
}

fn response_error(response: &Response) -> ServerError {
    let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
    let text = body["message"].as_str().unwrap_or(&response.body);
    ServerError::new(format!("{text} ({})", response.status))
}
