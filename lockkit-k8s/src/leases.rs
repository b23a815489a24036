//! Reads and conditionally writes the Leases of one namespace.

use std::time::{Duration, SystemTime};

use http::Method;
use lockkit_core::Core;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::client::{Budget, Client};
use crate::error::{Code, K8sError, K8sResult};
use crate::expiry::{Expiries, Observed};
use crate::format::Record;

const PAGE_SIZE: usize = 250;

const CANNOT_DELETE: &str = "the Role does not allow `delete` on Leases, so those of released keys \
                             accumulate; `lockkit schema k8s` prints the Role to grant";

#[derive(Debug)]
pub(crate) struct Leases {
    pub(crate) client: Client,
    pub(crate) namespace: String,
    /// The API path of the collection.
    pub(crate) path: String,
    expiries: Expiries,
    core: Core,
}

impl Leases {
    pub(crate) fn new(core: Core, client: Client, namespace: String, clock_skew: Duration) -> Self {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        Self { client, namespace, path, expiries: Expiries::new(clock_skew), core }
    }

    /// A linearizable read.
    pub(crate) async fn get(&self, name: &str, budget: Budget) -> K8sResult<Option<Observed>> {
        let path = format!("{}/{name}", self.path);
        let sent = SystemTime::now();
        match self.client.call(Method::GET, &path, None, budget).await {
            Ok((body, time)) => {
                self.core.record_store_clock(time.reading(sent));
                Ok(Some(self.expiries.observe(parse(body)?, time)))
            }
            Err(error) if error.code == Some(Code::NotFound) => Ok(None),
            Err(error) => Err(error),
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
        let Some((body, time)) = unless_conflict(response)? else { return Ok(None) };
        self.core.record_store_clock(time.reading(sent));
        Ok(Some(self.expiries.evaluate(parse(body)?, time)))
    }

    /// Deletes exactly this version. Returns `false` on a conflict.
    pub(crate) async fn delete(&self, record: &Record, budget: Budget) -> K8sResult<bool> {
        let path = format!("{}/{}", self.path, record.name());
        let options = json!({ "preconditions": { "uid": record.uid(), "resourceVersion": record.version() } });
        let response = self.client.call(Method::DELETE, &path, Some(&options), budget).await;
        Ok(unless_conflict(response)?.is_some())
    }

    /// Removes the holder of exactly this version, by deleting the Lease if possible. Returns `false`
    /// on a conflict.
    pub(crate) async fn free(&self, record: &Record, budget: Budget) -> K8sResult<bool> {
        if record.is_deletable() {
            match self.delete(record, budget).await {
                Err(error) if error.code == Some(Code::Forbidden) => self.core.warn(CANNOT_DELETE),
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
        let items = items.map(|item| Ok(self.expiries.observe(parse(item.take())?, time)));
        Ok((items.collect::<K8sResult<_>>()?, next))
    }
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
