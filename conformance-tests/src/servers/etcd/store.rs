//! Inspects and modifies etcd's data directly, bypassing the client under test.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::Etcd;
use crate::servers::{Result, ServerError, until};

/// A key-value pair with its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdKey {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision that created the key.
    pub created: i64,
    /// The revision that last modified the key.
    pub modified: i64,
    /// The ID of the attached lease, or 0 if there is none.
    pub lease: i64,
}

impl EtcdKey {
    /// Returns the key with non-printable bytes escaped.
    pub fn name(&self) -> String {
        self.key.escape_ascii().to_string()
    }
}

/// The state of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdLease {
    /// The granted TTL.
    pub granted: Duration,
    /// The remaining TTL, in whole seconds.
    pub left: Duration,
    /// The attached keys.
    pub keys: Vec<Vec<u8>>,
}

impl Etcd {
    /// Returns the keys that start with `prefix`, in creation order.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn keys(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<EtcdKey>> {
        let prefix = prefix.as_ref();
        let (key, end) = if prefix.is_empty() {
            // A range end of one zero byte means no upper bound.
            (vec![0], vec![0])
        } else {
            (prefix.to_vec(), prefix_end(prefix))
        };
        let response = self.gateway.call(
            "kv/range",
            &json!({
                "key": BASE64_STANDARD.encode(key),
                "range_end": BASE64_STANDARD.encode(end),
                "sort_target": "CREATE",
                "sort_order": "ASCEND",
            }),
        )?;
        response["kvs"].as_array().into_iter().flatten().map(parse_key).collect()
    }

    /// Writes a key and returns the new revision. A `lease` of 0 attaches no lease.
    ///
    /// # Errors
    /// If the server rejects the write or does not respond within 10 s.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> Result<i64> {
        let key = BASE64_STANDARD.encode(key);
        let value = BASE64_STANDARD.encode(value);
        let put = json!({ "key": key, "value": value, "lease": lease.to_string() });
        Ok(number(&self.gateway.call("kv/put", &put)?["header"], "revision"))
    }

    /// Deletes a key and returns whether it existed.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let deleted =
            self.gateway.call("kv/deleterange", &json!({ "key": BASE64_STANDARD.encode(key) }))?;
        Ok(number(&deleted, "deleted") > 0)
    }

    /// Returns the IDs of all leases.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn leases(&self) -> Result<Vec<i64>> {
        let response = self.gateway.call("lease/leases", &json!({}))?;
        let leases = response["leases"].as_array();
        Ok(leases.into_iter().flatten().map(|lease| number(lease, "ID")).collect())
    }

    /// Returns the state of a lease, or `None` if it does not exist.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn lease(&self, id: i64) -> Result<Option<EtcdLease>> {
        let request = json!({ "ID": id.to_string(), "keys": true });
        let response = self.gateway.call("lease/timetolive", &request)?;
        let seconds = |name| u64::try_from(number(&response, name)).ok().map(Duration::from_secs);
        let Some(left) = seconds("TTL") else { return Ok(None) };
        let keys = response["keys"].as_array().into_iter().flatten();
        let keys = keys.map(|key| decode_base64(key.as_str().unwrap_or_default()));
        let granted = seconds("grantedTTL").unwrap_or_default();
        Ok(Some(EtcdLease { granted, left, keys: keys.collect::<Result<_>>()? }))
    }

    /// Grants a lease and returns its ID. `ttl` is truncated to whole seconds.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn grant(&self, ttl: Duration) -> Result<i64> {
        let granted = self.gateway.call("lease/grant", &json!({ "TTL": ttl.as_secs() }))?;
        Ok(number(&granted, "ID"))
    }

    /// Revokes a lease, which deletes its keys.
    ///
    /// # Errors
    /// If the lease does not exist, or the server does not respond within 10 s.
    pub fn revoke(&self, lease: i64) -> Result<()> {
        self.gateway.call("lease/revoke", &json!({ "ID": lease.to_string() })).map(drop)
    }

    /// Returns the member ID in hexadecimal, as it appears in metrics and logs.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn id(&self) -> Result<String> {
        let status = self.gateway.call("maintenance/status", &json!({}))?;
        let id = status["header"]["member_id"].as_str().and_then(|id| id.parse::<u64>().ok());
        id.map(|id| format!("{id:x}"))
            .ok_or_else(|| ServerError::new("the status response has no member ID"))
    }

    /// Returns the current revision.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn revision(&self) -> Result<i64> {
        Ok(number(&self.gateway.call("maintenance/status", &json!({}))?["header"], "revision"))
    }

    /// Compacts the history up to the current revision, which it returns. Watches that start at an
    /// older revision then fail.
    ///
    /// # Errors
    /// If that revision is already compacted, or the server does not respond within 10 s.
    pub fn compact(&self) -> Result<i64> {
        let revision = self.revision()?;
        let compaction = json!({ "revision": revision.to_string(), "physical": true });
        self.gateway.call("kv/compaction", &compaction)?;
        Ok(revision)
    }

    /// Sums the series of metric `name` that have all `labels`, each written as `name="value"`.
    /// Reading metrics does not affect the gRPC counters.
    ///
    /// # Errors
    /// If no series matches, or the server does not respond within 10 s.
    pub fn metric(&self, name: &str, labels: &[&str]) -> Result<u64> {
        let page = self.gateway.get("/metrics")?;
        let mut values = page.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let (series_name, series_labels) = series.split_once('{').unwrap_or((series, ""));
            let matches =
                series_name == name && labels.iter().all(|label| series_labels.contains(label));
            matches.then(|| value.parse::<f64>().ok()).flatten()
        });
        let missing = || ServerError::new(format!("there is no metric `{name}` with {labels:?}"));
        let first = values.next().ok_or_else(missing)?;
        Ok((first + values.sum::<f64>()) as u64)
    }

    /// Returns the number of active watchers on this server.
    ///
    /// # Errors
    /// See [`metric`](Self::metric).
    pub fn watchers(&self) -> Result<u64> {
        self.metric("etcd_debugging_mvcc_watcher_total", &[])
    }

    /// Waits until there are exactly `count` [watchers](Self::watchers).
    ///
    /// # Errors
    /// If `limit` elapses or [`metric`](Self::metric) fails.
    pub fn wait_until_watchers(&self, count: u64, limit: Duration) -> Result<()> {
        let result = until("watchers", limit, || Ok(self.watchers()? == count));
        result.map_err(|error| match self.watchers() {
            Ok(actual) => error.during(&format!("expected {count}, found {actual}")),
            Err(_) => error,
        })
    }

    /// Returns the number of gRPC messages received for `method`, such as `Txn`, `Range`,
    /// `LeaseKeepAlive` or `Watch`. This includes requests made through this type, except for
    /// metric reads.
    ///
    /// # Errors
    /// See [`metric`](Self::metric).
    pub fn messages(&self, method: &str) -> Result<u64> {
        let label = format!("grpc_method=\"{method}\"");
        let service = "grpc_service=\"etcdserverpb.";
        self.metric("grpc_server_msg_received_total", &[&label, service])
    }

    /// Returns the non-zero [message counts](Self::messages) of all methods.
    ///
    /// # Errors
    /// See [`metric`](Self::metric).
    pub fn messages_by_method(&self) -> Result<BTreeMap<String, u64>> {
        let page = self.gateway.get("/metrics")?;
        let lines = page.lines().filter_map(|line| {
            let labels = line.strip_prefix("grpc_server_msg_received_total{grpc_method=\"")?;
            let (method, rest) = labels.split_once('"')?;
            let count = rest.rsplit_once(' ')?.1.parse::<f64>().ok()? as u64;
            (count > 0).then(|| (method.to_owned(), count))
        });
        Ok(lines.collect())
    }
}

/// Returns the exclusive range end for a non-empty `prefix`.
pub(super) fn prefix_end(prefix: impl AsRef<[u8]>) -> Vec<u8> {
    let mut end = prefix.as_ref().to_vec();
    while end.last() == Some(&0xFF) {
        end.pop();
    }
    match end.last_mut() {
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end
}

fn parse_key(response: &Value) -> Result<EtcdKey> {
    let bytes = |name: &str| decode_base64(response[name].as_str().unwrap_or_default());
    Ok(EtcdKey {
        key: bytes("key")?,
        value: bytes("value")?,
        created: number(response, "create_revision"),
        modified: number(response, "mod_revision"),
        lease: number(response, "lease"),
    })
}

fn decode_base64(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD
        .decode(text)
        .map_err(|error| ServerError::new(format!("invalid base64 {text:?}: {error}")))
}

/// Reads a 64-bit field. The gateway encodes these as strings, and omits them if they are zero.
fn number(object: &Value, name: &str) -> i64 {
    let text = object[name].as_str().and_then(|text| text.parse().ok());
    text.or_else(|| object[name].as_i64()).unwrap_or(0)
}
