//! Checks the client's permissions, and describes the API server.

use std::time::SystemTime;

use http::Method;
use lockkit_core::support::{Check, Finding, Status};
use lockkit_core::{Deadline, Key, Result, Server, Token};
use serde_json::json;

use crate::client::Budget;
use crate::error::Code;
use crate::leases::unless_conflict;
use crate::shared::Shared;

/// The verbs of the Role, and the consequence of a missing one.
pub(crate) const VERBS: [(&str, &str); 6] = [
    ("get", "locks do not work"),
    ("create", "only existing Leases can be acquired"),
    ("update", "locks cannot be renewed"),
    ("delete", "the Leases of released keys accumulate"),
    ("list", "keys cannot be listed, and expired Leases accumulate"),
    ("watch", "waiters only poll"),
];

/// Gives one request as much time as the whole operation had, and copies it only after half of that.
fn budget(deadline: Deadline) -> Budget {
    Budget::new(Deadline::new(deadline.timeout(), deadline.timeout()))
}

/// Sends a `get`, and a `create` and an `update` as dry runs. The `create` also finds a missing
/// namespace.
pub(super) async fn ping(shared: &Shared, deadline: Deadline) -> Result<()> {
    let Shared { core, leases, locks, watermarks, .. } = shared;
    let key = Key::new("ping")?;
    let name = watermarks.name(&key)?;
    let new = watermarks.new_record(&key, &name);
    let mut stale = new.json().clone();
    stale["metadata"]["uid"] = Token::new().to_string().into();
    stale["metadata"]["resourceVersion"] = "1".into();
    for (method, path, body) in [
        (Method::GET, format!("{}/{name}", leases.path), None),
        (Method::POST, format!("{}?dryRun=All", leases.path), Some(new.json())),
        (Method::PUT, format!("{}/{name}?dryRun=All", leases.path), Some(&stale)),
    ] {
        let is_read = method == Method::GET;
        let is_create = method == Method::POST;
        let response = leases.client.call(method, &path, body, budget(deadline)).await;
        match unless_conflict(response) {
            // A Role for raw names may be limited to `resourceNames`.
            Err(error) if error.code == Some(Code::Forbidden) && locks.is_raw() => {}
            // Held locks can still be renewed, inspected and released.
            Err(error) if error.code == Some(Code::OverQuota) => core.warn(error.message()),
            Ok(Some((created, time))) if is_create => {
                leases.compare_date(&created, time);
            }
            result => drop(result?),
        }
        if is_read {
            // Admission webhooks delay only writes, including these dry runs.
            core.record_step();
        }
    }
    Ok(())
}

pub(super) async fn describe(shared: &Shared, deadline: Deadline) -> Result<Server> {
    let client = &shared.leases.client;
    let namespace = &shared.leases.namespace;
    let mut server = Server::new(client.name());
    let sent = SystemTime::now();
    let (version, time) = client.call(Method::GET, "/version", None, budget(deadline)).await?;
    server.version = version["gitVersion"].as_str().map(|v| v.trim_start_matches('v').to_owned());
    server.clock = time.reading(sent);
    if server.clock.is_none() {
        let finding = Finding::new(Check::DateHeader, Status::Failed, NO_DATE);
        server.add(finding.remedy("configure the proxy to pass it on"));
    }
    let scope = if shared.locks.is_raw() { ", unless they are in `resourceNames`," } else { "," };
    let mut is_complete = true;
    for (verb, consequence) in VERBS {
        let review = json!({ "spec": { "resourceAttributes": {
            "group": "coordination.k8s.io", "resource": "leases", "namespace": namespace, "verb": verb,
        } } });
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let (review, _) = client.call(Method::POST, path, Some(&review), budget(deadline)).await?;
        if review["status"]["allowed"] != true {
            is_complete = false;
            let text = format!(
                "the user may not `{verb}` Leases in `{namespace}`{scope} so {consequence}"
            );
            let finding = Finding::new(Check::Permissions, Status::Failed, text);
            server.add(finding.remedy("`lockkit schema k8s` prints the Role to grant"));
        }
    }
    if is_complete {
        let text = format!("the user has all required verbs on Leases in `{namespace}`");
        server.add_detail("permissions", text);
    }
    Ok(server)
}

const NO_DATE: &str = "responses have no `Date` header, so a process that tries once never takes \
                       over the key of a crashed holder";
