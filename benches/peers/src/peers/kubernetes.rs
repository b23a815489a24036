//! The Kubernetes locks that lockkit is compared with: a minimal lock (the baseline) and
//! `kube-lease-manager`.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use kube::api::{DeleteParams, ObjectMeta, PostParams, Preconditions};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use kube_lease_manager::{LeaseManager, LeaseManagerBuilder};
use tokio::sync::Mutex;

use crate::worker::{Cycle, Locker, pause};

/// Connects directly to the server in the file `kubeconfig`. `Client::try_default` would use the
/// cluster of the user's own kubeconfig.
async fn connect(kubeconfig: &str) -> Client {
    let kubeconfig = Kubeconfig::read_from(kubeconfig).expect("failed to read the kubeconfig");
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await;
    let mut config = config.expect("invalid kubeconfig");
    // kube takes this from `HTTPS_PROXY`.
    config.proxy_url = None;
    Client::try_from(config).expect("failed to create the client")
}

/// A Lease name cannot contain a colon.
fn lease_name(prefix: &str, key: &str) -> String {
    format!("{prefix}-{}", key.replace(':', "-"))
}

/// Creates a Lease to acquire, and deletes that version of it to release.
pub struct Baseline {
    leases: Api<Lease>,
    spec: LeaseSpec,
}

impl Baseline {
    pub async fn new(kubeconfig: &str, ttl: Duration) -> Self {
        let spec = LeaseSpec {
            holder_identity: Some(format!("{:032x}", fastrand::u128(..))),
            lease_duration_seconds: Some(ttl.as_secs() as i32),
            ..LeaseSpec::default()
        };
        Self { leases: Api::default_namespaced(connect(kubeconfig).await), spec }
    }
}

#[async_trait]
impl Locker for Baseline {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let name = lease_name("baseline", &cycle.key);
        let metadata = ObjectMeta { name: Some(name.clone()), ..ObjectMeta::default() };
        let lease = Lease { metadata, spec: Some(self.spec.clone()) };
        let ObjectMeta { uid, resource_version, .. } = loop {
            match self.leases.create(&PostParams::default(), &lease).await {
                Ok(created) => break created.metadata,
                Err(kube::Error::Api(status)) if status.code == 409 => pause().await,
                Err(error) => panic!("request failed: {error}"),
            }
        };
        cycle.hold(None).await;
        let params = DeleteParams::default().preconditions(Preconditions { uid, resource_version });
        self.leases.delete(&name, &params).await.is_ok()
    }
}

/// `kube-lease-manager`, with the "partially manual" API that it documents for locks.
pub struct Managers {
    client: Client,
    ttl: Duration,
    /// Building a manager creates its Lease, so each key's manager is reused.
    by_key: Mutex<HashMap<String, Arc<LeaseManager>>>,
}

impl Managers {
    pub async fn new(kubeconfig: &str, ttl: Duration) -> Self {
        Self { client: connect(kubeconfig).await, ttl, by_key: Mutex::default() }
    }

    async fn manager(&self, key: &str) -> Arc<LeaseManager> {
        let mut by_key = self.by_key.lock().await;
        if let Some(manager) = by_key.get(key) {
            return Arc::clone(manager);
        }
        // The default grace period is a sixth of the default duration.
        let builder = LeaseManagerBuilder::new(self.client.clone(), lease_name("manager", key))
            .with_grace(self.ttl.as_secs().div_ceil(6))
            .with_duration(self.ttl.as_secs());
        let manager = Arc::new(builder.build().await.expect("failed to create the Lease"));
        by_key.insert(key.to_owned(), Arc::clone(&manager));
        manager
    }
}

#[async_trait]
impl Locker for Managers {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let manager = self.manager(&cycle.key).await;
        // After a release, `changed` first reports that release.
        while !manager.changed().await.expect("request failed") {}
        let mut hold = pin!(cycle.hold(None));
        // `changed` renews the Lease while it is polled, and returns if the Lease is lost.
        let kept = tokio::select! {
            biased;
            () = &mut hold => true,
            _ = manager.changed() => false,
        };
        if !kept {
            hold.await;
        }
        manager.release().await.expect("request failed");
        kept
    }
}
