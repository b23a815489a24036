//! Service accounts with chosen permissions and rotating tokens.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use lockkit_core::support::Mutex;
use serde_json::{Value, json};

use super::{AUDIT_LOG, CHANGE_TIMEOUT, KubeApi, KubeNamespace, replace_file, unique_name};
use crate::servers::{Result, ServerError, until};

const CORE: &str = "/api/v1";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const LEASE_GROUP: &str = "coordination.k8s.io";

/// A service account that has one Role in its namespace.
#[derive(Debug)]
pub struct KubeUser<'a> {
    namespace: KubeNamespace<'a>,
    name: String,
    api: KubeApi,
    /// The Secret to which the current token is bound. Deleting it revokes the token.
    secret: Mutex<Option<String>>,
}

impl<'a> KubeNamespace<'a> {
    /// Creates a user who may apply `verbs` to the Leases of this namespace. `"*"` allows all verbs.
    ///
    /// # Errors
    /// If a request fails.
    pub fn user(&self, verbs: &[&str]) -> Result<KubeUser<'a>> {
        self.user_with_rules(&lease_rules(verbs))
    }

    /// Creates a user whose Role has `rules`, a JSON array.
    ///
    /// # Errors
    /// If a request fails.
    pub fn user_with_rules(&self, rules: &Value) -> Result<KubeUser<'a>> {
        let name = unique_name("user");
        let metadata = json!({ "name": name });
        self.create(CORE, "serviceaccounts", &json!({ "metadata": metadata }))?;
        self.create(RBAC, "roles", &json!({ "metadata": metadata, "rules": rules }))?;
        let binding = json!({
            "metadata": metadata,
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name },
            "subjects": [{ "kind": "ServiceAccount", "name": name, "namespace": self.name() }],
        });
        self.create(RBAC, "rolebindings", &binding)?;
        let token_file = self.server.file(&format!("{name}.token"));
        let api = KubeApi { token_file, ..self.server.admin.clone() };
        let user = KubeUser { namespace: self.clone(), name, api, secret: Mutex::new(None) };
        user.rotate_token()?;
        user.api.write_kubeconfig(&user.kubeconfig(), self.name())?;
        user.wait_for_rules(rules)?;
        Ok(user)
    }
}

impl KubeUser<'_> {
    /// The name of the service account, its Role and its `RoleBinding`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A client with this user's credentials.
    pub fn api(&self) -> &KubeApi {
        &self.api
    }

    /// The path of a kubeconfig for this user and namespace. It refers to the
    /// [token file](Self::token_file).
    pub fn kubeconfig(&self) -> PathBuf {
        self.namespace.server.file(&format!("{}.kubeconfig", self.name))
    }

    /// Writes a kubeconfig that connects through `address`, such as that of a proxy, and returns its
    /// path.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn kubeconfig_via(&self, address: SocketAddr) -> Result<PathBuf> {
        let name = format!("{}-{}.kubeconfig", self.name, address.port());
        let path = self.namespace.server.file(&name);
        self.api.via(address).write_kubeconfig(&path, self.namespace.name())?;
        Ok(path)
    }

    /// The file with the current token.
    pub fn token_file(&self) -> &Path {
        &self.api.token_file
    }

    /// Writes a new token to the [token file](Self::token_file), and revokes the previous one. The
    /// server caches accepted tokens, so it accepts that one for up to 10 s more.
    ///
    /// # Errors
    /// If a request fails.
    pub fn rotate_token(&self) -> Result<()> {
        let namespace = &self.namespace;
        let secret = unique_name("token");
        namespace.create(CORE, "secrets", &json!({ "metadata": { "name": secret } }))?;
        let bound = json!({ "apiVersion": "v1", "kind": "Secret", "name": secret });
        let request = json!({ "spec": { "boundObjectRef": bound, "expirationSeconds": 86_400 } });
        let collection = format!("serviceaccounts/{}/token", self.name);
        let issued = namespace.create(CORE, &collection, &request)?;
        let token = issued["status"]["token"].as_str();
        replace_file(
            self.token_file(),
            token.ok_or_else(|| ServerError::new("no token was issued"))?,
        )?;
        let Some(previous) = self.secret.lock().replace(secret) else { return Ok(()) };
        let path = namespace.path(CORE, &format!("secrets/{previous}"));
        namespace.server.admin.call("DELETE", &path, None).map(drop)
    }

    /// Replaces the verbs that the user may apply to Leases, and waits until that is in effect.
    ///
    /// # Errors
    /// If a request fails.
    pub fn set_verbs(&self, verbs: &[&str]) -> Result<()> {
        let rules = lease_rules(verbs);
        let path = self.namespace.path(RBAC, &format!("roles/{}", self.name));
        self.namespace.server.admin.call("PATCH", &path, Some(&json!({ "rules": rules })))?;
        self.wait_for_rules(&rules)
    }

    /// Returns the RBAC verb of each request for Leases that this user has sent, in order of arrival.
    ///
    /// # Errors
    /// If the server has no [audit log](super::KubernetesBuilder::audit).
    pub fn requests(&self) -> Result<Vec<String>> {
        let log = std::fs::read_to_string(self.namespace.server.file(AUDIT_LOG))?;
        let account = format!("system:serviceaccount:{}:{}", self.namespace.name(), self.name);
        let verb = |line: &str| {
            let event: Value = serde_json::from_str(line).ok()?;
            event["verb"].as_str().map(str::to_owned)
        };
        Ok(log.lines().filter(|line| line.contains(&account)).filter_map(verb).collect())
    }

    /// The authorizer reads Roles from a cache, so a change takes effect after a delay.
    fn wait_for_rules(&self, rules: &Value) -> Result<()> {
        let path = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
        let review = json!({ "spec": { "namespace": self.namespace.name() } });
        until("applying the Role", CHANGE_TIMEOUT, || {
            let response = self.api.request("POST", path, Some(&review))?;
            let current = &response.body["status"]["resourceRules"];
            Ok(response.status == 201 && lease_verbs(current) == lease_verbs(rules))
        })
    }
}

fn lease_rules(verbs: &[&str]) -> Value {
    let rule = json!({ "apiGroups": [LEASE_GROUP], "resources": ["leases"], "verbs": verbs });
    // A rule without verbs is invalid.
    if verbs.is_empty() { json!([]) } else { json!([rule]) }
}

/// Returns the verb list of each rule for the API group of Leases.
fn lease_verbs(rules: &Value) -> Vec<&Value> {
    let rules = rules.as_array().into_iter().flatten();
    rules.filter(|rule| rule["apiGroups"][0] == LEASE_GROUP).map(|rule| &rule["verbs"]).collect()
}
