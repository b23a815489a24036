//! Describes this backend to the code that selects one by URL.

use std::sync::Arc;

use lockkit_core::url::{Address, ConnectUrl, Connections, Protection};
use lockkit_core::{Descriptor, Result};

use crate::admin::VERBS;
use crate::client::kubeconfig;
use crate::config;
use crate::lock::K8sLock;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// Selects [`K8sLock`] for `k8s:` URLs. Its schema is the Role that a client needs.
pub const DESCRIPTOR: Descriptor = {
    let mut d = Descriptor::new(&["k8s"], |url| Ok(Arc::new(K8sLock::from_url(url)?)));
    d.location_parameters = &["kubeconfig", "context"];
    d.schema = Some(|_| Ok(role()));
    d.restricts_raw_names = true;
    d.connections = Some(connections);
    d
};

fn connections(url: &ConnectUrl) -> Result<Connections> {
    let config = kubeconfig::load(&mut config::parse(url)?.source)?;
    let uses_tls = config.cluster_url.scheme_str() != Some("http");
    let host = config.cluster_url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let port =
        config.cluster_url.port_u16().unwrap_or(if uses_tls { HTTPS_PORT } else { HTTP_PORT });
    Ok(Connections {
        servers: vec![Address { host, port }],
        includes_members: false,
        protection: Protection::new(uses_tls, !config.accept_invalid_certs),
        remedy: "use an `https:` server in the kubeconfig, without `insecure-skip-tls-verify`",
    })
}

fn role() -> String {
    let verbs = VERBS.map(|(verb, _)| verb).join(", ");
    format!(
        "\
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lockkit
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [{verbs}]
"
    )
}
