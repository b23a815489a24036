//! Namespaces, which separate the tests that share a server.

use serde_json::{Value, json};

use super::{Kubernetes, api, unique_name};
use crate::servers::{Result, ServerError};

/// A namespace of a [`Kubernetes`] server. Its methods use the admin's credentials.
#[derive(Debug, Clone)]
pub struct KubeNamespace<'a> {
    pub(super) server: &'a Kubernetes,
    name: String,
}

impl Kubernetes {
    /// Creates a namespace with a random name.
    ///
    /// # Errors
    /// If the request fails.
    pub fn namespace(&self) -> Result<KubeNamespace<'_>> {
        let name = unique_name("test");
        let object = json!({ "metadata": { "name": name } });
        self.admin.call("POST", "/api/v1/namespaces", Some(&object))?;
        Ok(KubeNamespace { server: self, name })
    }

    /// Returns the namespace `default`.
    pub fn default_namespace(&self) -> KubeNamespace<'_> {
        KubeNamespace { server: self, name: "default".to_owned() }
    }
}

impl<'a> KubeNamespace<'a> {
    /// The namespace's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The server that has this namespace.
    pub fn server(&self) -> &'a Kubernetes {
        self.server
    }

    /// The API path of the namespace's Leases. Append `/NAME` for one of them.
    pub fn leases_path(&self) -> String {
        api::leases_path(&self.name)
    }

    /// Returns all Leases.
    ///
    /// # Errors
    /// If the request fails.
    pub fn leases(&self) -> Result<Vec<Value>> {
        self.server.admin.leases(&self.name)
    }

    /// Returns the Lease `name`, or `None` if it does not exist.
    ///
    /// # Errors
    /// If the request fails.
    pub fn lease(&self, name: &str) -> Result<Option<Value>> {
        let path = format!("{}/{name}", self.leases_path());
        let response = self.server.admin.request("GET", &path, None)?;
        match response.status {
            200 => Ok(Some(response.body)),
            404 => Ok(None),
            status => {
                Err(ServerError::new(format!("GET {path}: status {status}: {}", response.body)))
            }
        }
    }

    /// Creates or replaces a Lease, and returns it as stored. `lease` needs `metadata.name`, and
    /// `metadata.resourceVersion` to replace an existing one.
    ///
    /// # Errors
    /// If the server rejects it.
    pub fn put_lease(&self, lease: &Value) -> Result<Value> {
        let name = lease["metadata"]["name"].as_str().unwrap_or_default();
        self.server.admin.call("PUT", &format!("{}/{name}", self.leases_path()), Some(lease))
    }

    /// Deletes the Lease `name`.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn delete_lease(&self, name: &str) -> Result<()> {
        self.server.admin.call("DELETE", &format!("{}/{name}", self.leases_path()), None).map(drop)
    }

    /// Creates `object` in the namespace's `collection` of the API at `root`.
    pub(super) fn create(&self, root: &str, collection: &str, object: &Value) -> Result<Value> {
        self.server.admin.call("POST", &self.path(root, collection), Some(object))
    }

    pub(super) fn path(&self, root: &str, rest: &str) -> String {
        format!("{root}/namespaces/{}/{rest}", self.name)
    }
}
