//! The Kubernetes API server fixture.

use conformance_tests::servers::{KubeApi, Kubernetes};
use serde_json::json;

#[test]
fn a_user_has_only_the_chosen_verbs() {
    let namespace = Kubernetes::shared().unwrap().namespace().unwrap();
    namespace.put_lease(&json!({ "metadata": { "name": "a" } })).unwrap();
    let user = namespace.user(&["get"]).unwrap();
    let path = format!("{}/a", namespace.leases_path());
    let status = |method| user.api().request(method, &path, None).unwrap().status;
    assert_eq!([status("GET"), status("DELETE")], [200, 403]);
    user.set_verbs(&["delete"]).unwrap();
    assert_eq!([status("GET"), status("DELETE")], [403, 200]);
    assert_eq!(user.requests().unwrap(), ["get", "delete", "get", "delete"]);
    assert_eq!(namespace.lease("a").unwrap(), None);
}

#[test]
fn a_kubeconfig_works_through_a_proxy_and_after_a_rotation() {
    let server = Kubernetes::shared().unwrap();
    let namespace = server.namespace().unwrap();
    let user = namespace.user(&["list"]).unwrap();
    let proxy = server.proxy().unwrap();
    let api = KubeApi::from_kubeconfig(&user.kubeconfig_via(proxy.address()).unwrap()).unwrap();
    let first = std::fs::read(user.token_file()).unwrap();
    user.rotate_token().unwrap();
    assert_ne!(std::fs::read(user.token_file()).unwrap(), first);
    assert!(api.leases(namespace.name()).unwrap().is_empty());
    proxy.refuse();
    api.leases(namespace.name()).unwrap_err();
}
