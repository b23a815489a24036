//! Describes this backend to the code that selects one by URL.

use std::sync::Arc;

use lockkit_core::Descriptor;
use lockkit_core::internal::Hint;

use crate::admin::VERBS;
use crate::lock::K8sLock;

/// Selects [`K8sLock`] for `k8s:` URLs. Its schema is the Role that a client needs.
pub const DESCRIPTOR: Descriptor = {
    let mut d = Descriptor::new(&["k8s"], |url| Ok(Arc::new(K8sLock::from_url(url)?)));
    d.location_parameters = &["kubeconfig", "context"];
    d.schema = Some(|_| Ok(role()));
    d.restricts_raw_names = true;
    d.hints = &[Hint {
        form: "`k8s://NAMESPACE`, or `k8s:` for the current namespace",
        schemes: &["k8s", "kube", "kubernetes"],
        ports: &[],
    }];
    d
};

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
