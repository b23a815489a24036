//! Faults for a Kubernetes API server and its etcd.

use std::time::Duration;

use conformance_tests::histories::Fault;
use conformance_tests::servers::{Kubernetes, Started, eventually};

use super::{killed, stopped};

/// How long the API server may take to reconnect to etcd.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn control_plane(started: &Started) -> Vec<Fault<'_>> {
    let server = started.servers::<Kubernetes>().unwrap();
    let faults = [
        killed("API server killed", move |_| server.process()),
        stopped("API server stopped", move |_| server.process()),
        killed("etcd killed", move |_| server.etcd().process()),
        stopped("etcd stopped", move |_| server.etcd().process()),
    ];
    let list = move || server.default_namespace().leases();
    let settled = faults.map(|fault| {
        fault.then(move |_| drop(eventually("listing Leases", RECOVERY_TIMEOUT, list).unwrap()))
    });
    settled.into_iter().chain([lease_deleted(server)]).collect()
}

/// Deletes the Lease of a long-held claim, as `kubectl delete` does.
fn lease_deleted(server: &Kubernetes) -> Fault<'_> {
    Fault::new("Lease deleted", move |scene| {
        let namespace = server.default_namespace();
        let leases = namespace.leases().unwrap();
        let names = leases.iter().filter_map(|lease| lease["metadata"]["name"].as_str());
        let names: Vec<_> = names.filter(|name| name.contains("long-")).collect();
        if !names.is_empty() {
            let name = names[scene.number(names.len())];
            scene.revoke(|| namespace.delete_lease(name).is_ok());
        }
    })
}
