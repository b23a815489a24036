//! Reads and conditionally writes the Leases of one namespace.

use std::time::{Duration, SystemTime};

use http::Method;
use lockkit_core::support::{Check, Finding, Status};
use lockkit_core::{Core, Key};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::client::{Budget, Client, ResponseTime};
use crate::error::{Code, K8sError, K8sResult};
use crate::expiry::{Expiries, Observed};
use crate::format::{Record, annotated_key, redact_name};

const PAGE_SIZE: usize = 250;

const CANNOT_DELETE: &str = "the Role does not allow `delete` on Leases, so those of released keys \
                             accumulate; `lockkit schema k8s` prints the Role to grant";

pub(crate) struct Leases {
    pub(crate) client: Client,
    pub(crate) namespace: String,
    /// The API path of the collection.
    pub(crate) path: String,
    expiries: Expiries,
    pub(crate) core: Core,
}

impl Leases {
    pub(crate) fn new(core: Core, client: Client, namespace: String, clock_skew: Duration) -> Self {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        Self { client, namespace, path, expiries: Expiries::new(clock_skew), core }
    }

    /// A linearizable read of the Lease `name`, which is that of `key`.
    pub(crate) async fn get(
        &self,
        key: &Key,
        name: &str,
        budget: Budget,
    ) -> K8sResult<Option<Observed>> {
        let path = format!("{}/{name}", self.path);
        let sent = SystemTime::now();
        match self.client.call(Method::GET, &path, None, budget).await {
            Ok((body, time)) => {
                self.core.record_store_clock(time.reading(sent));
                Ok(self.observe(vec![parse(body)?], time, budget).await.pop())
            }
            Err(error) if error.code == Some(Code::NotFound) => Ok(None),
            Err(error) => Err(redact_error(&error, name, key.as_str())),
        }
    }

    /// Creates `record` if it is new, and otherwise replaces the version that it was derived from.
    /// Returns `None` on a conflict.
    ///
    /// A replacement carries the `uid`. With only a `resourceVersion`, the server would re-create a
    /// deleted Lease.
    pub(crate) async fn write(
        &self,
        record: &Record,
        budget: Budget,
    ) -> K8sResult<Option<Observed>> {
        let (method, path) = match record.uid() {
            "" => (Method::POST, self.path.clone()),
            _ => (Method::PUT, format!("{}/{}", self.path, record.name())),
        };
        let sent = SystemTime::now();
        let response = self.client.call(method, &path, Some(record.json()), budget).await;
        let response = response.map_err(|e| redact_error(&e, record.name(), annotated_key(record)));
        let Some((body, time)) = unless_conflict(response)? else { return Ok(None) };
        self.core.record_store_clock(time.reading(sent));
        let stored = parse(body)?;
        // A write that changes nothing keeps its stamp.
        if stored.version() != record.version() {
            self.compare_date(stored.json(), time);
        }
        Ok(Some(self.expiries.evaluate(stored, time)))
    }

    /// See [`Expiries::compare_date`]. `written` is the response to a write.
    pub(crate) fn compare_date(&self, written: &Value, time: ResponseTime) -> bool {
        self.expiries.compare_date(Record::stamp_of(written), time)
    }

    /// Evaluates Leases that were read. If one seems to have expired, first compares `Date` in a dry
    /// run, which a full quota does not reject.
    async fn observe(
        &self,
        records: Vec<Record>,
        time: ResponseTime,
        budget: Budget,
    ) -> Vec<Observed> {
        let mut is_compared = false;
        let mut is_reader = false;
        if let Some(record) = records.iter().find(|each| self.expiries.needs_comparison(each, time))
        {
            let path = format!("{}/{}?dryRun=All", self.path, record.name());
            let freed = record.without_holder();
            let response = self.client.call(Method::PUT, &path, Some(freed.json()), budget).await;
            match response {
                Ok((body, time)) => is_compared = self.compare_date(&body, time),
                Err(error) => is_reader = error.code == Some(Code::Forbidden),
            }
        }
        let all = records.into_iter().map(|each| self.expiries.observe(each, time, is_compared));
        if is_reader {
            return all
                .map(|each| self.expiries.as_reader(each, time, SystemTime::now()))
                .collect();
        }
        all.collect()
    }

    /// Deletes exactly this version. Returns `false` on a conflict.
    pub(crate) async fn delete(&self, record: &Record, budget: Budget) -> K8sResult<bool> {
        let path = format!("{}/{}", self.path, record.name());
        let options = json!({ "preconditions": { "uid": record.uid(), "resourceVersion": record.version() } });
        let response = self.client.call(Method::DELETE, &path, Some(&options), budget).await;
        let response = response.map_err(|e| redact_error(&e, record.name(), annotated_key(record)));
        Ok(unless_conflict(response)?.is_some())
    }

    /// Removes the holder of exactly this version, by deleting the Lease if possible. Returns `false`
    /// on a conflict.
    pub(crate) async fn free(&self, record: &Record, budget: Budget) -> K8sResult<bool> {
        if record.is_deletable() {
            match self.delete(record, budget).await {
                Err(error) if error.code == Some(Code::Forbidden) => {
                    warn_about_permission(&self.core, CANNOT_DELETE);
                }
                result => return result,
            }
        }
        Ok(self.write(&record.without_holder(), budget).await?.is_some())
    }

    /// Returns one page of the Leases that match a label `selector`, and the position of the next
    /// page. Pass an empty `selector` for all Leases, and an empty `from` for the first page.
    pub(crate) async fn list(
        &self,
        selector: &str,
        from: &str,
        budget: Budget,
    ) -> K8sResult<(Vec<Observed>, Option<String>)> {
        let [selector, from] = [selector, from].map(|s| utf8_percent_encode(s, NON_ALPHANUMERIC));
        let path =
            format!("{}?limit={PAGE_SIZE}&labelSelector={selector}&continue={from}", self.path);
        let (mut body, time) = self.client.call(Method::GET, &path, None, budget).await?;
        let next = body["metadata"]["continue"].as_str().filter(|next| !next.is_empty());
        let next = next.map(str::to_owned);
        let items = body.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten();
        let records = items.map(|item| parse(item.take())).collect::<K8sResult<_>>()?;
        Ok((self.observe(records, time, budget).await, next))
    }
}

pub(crate) fn warn_about_permission(core: &Core, text: &str) {
    core.warn_about(&Finding::new(Check::Permissions, Status::Failed, text));
}

/// The server's messages quote the name of the Lease.
fn redact_error(error: &K8sError, name: &str, key: &str) -> K8sError {
    let masked = redact_name(name, key);
    if masked == name {
        return error.clone();
    }

    let message = error.message().replace(name, &masked);
    K8sError::new(error.class, error.outcome, message).with_code(error.code)
}

fn parse(json: Value) -> K8sResult<Record> {
    Record::parse(json).ok_or_else(|| K8sError::unknown("the API server's response is not a Lease"))
}

pub(crate) fn unless_conflict<T>(result: K8sResult<T>) -> K8sResult<Option<T>> {
    match result {
        Err(error) if matches!(error.code, Some(Code::Conflict | Code::NotFound)) => Ok(None),
        result => result.map(Some),
    }
}
