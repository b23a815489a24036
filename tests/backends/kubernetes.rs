//! Leases on a Kubernetes API server, used by a service account with the minimal Role. Each case has
//! its own key prefix.
//!
//! A `k8s:` URL has no address that the suite could replace with that of a proxy. The cases
//! therefore use `k8s-at://ADDRESS`, which is translated to `k8s:` with a kubeconfig for that address.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use conformance_tests::histories::Fault;
use conformance_tests::servers::{self, KubeApi, Kubernetes, Started};
use conformance_tests::{Subject, async_trait};
use lockkit_core::encoding::encode;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, LockExt};
use serde_json::Value;

use crate::faults;
use crate::leftovers::{SWEEP_KEY, poll_leftovers};

const SCHEME: &str = "k8s-at";
const NAMESPACE: &str = "default";
const VERBS: [&str; 6] = ["get", "create", "update", "delete", "list", "watch"];

/// How long a dead holder's claim may outlive its TTL for a client that has not observed it. The
/// server's times are whole seconds, which adds a second and rounds up the TTL.
const GRANULARITY: Duration = Duration::from_secs(2);

/// Guards only against a hang.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(30);

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) struct KubernetesBackend;

#[async_trait]
impl Subject for KubernetesBackend {
    fn name(&self) -> &'static str {
        "kubernetes"
    }

    fn start(&self) -> servers::Result<Option<Started>> {
        let server = Kubernetes::start()?;
        let kubeconfig = server.default_namespace().user(&VERBS)?.kubeconfig();
        // There is only one API server, so there is no skew.
        let url = format!(
            "{SCHEME}://{}?kubeconfig={}&clock_skew=0s&prefix={{space}}:",
            server.address(),
            kubeconfig.display(),
        );
        Ok(Some(Started::new(url, server)))
    }

    fn faults<'a>(&self, started: &'a Started, _: &ConnectUrl) -> Vec<Fault<'a>> {
        faults::kubernetes::control_plane(started)
    }

    fn chaos_ttl(&self) -> Duration {
        Duration::from_secs(6)
    }

    fn supports_migration(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> lockkit_core::Result<Arc<dyn DistributedLock>> {
        let url = translate(url).map_err(|e| lockkit_core::Error::configuration(e.to_string()))?;
        lockkit::open(&url)
    }

    fn concurrency(&self) -> usize {
        6
    }

    fn granularity(&self) -> Duration {
        GRANULARITY
    }

    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        poll_leftovers(|| async { find_leases(url, |lease| !has_expired(lease)) }).await
    }

    /// A client sweeps after its first grant, and `close` waits for that.
    async fn leftovers_after_sweep(&self, url: &ConnectUrl) -> Vec<String> {
        poll_leftovers(|| async {
            let client = self.connect(url).await?;
            client.acquire(SWEEP_KEY).await?.release().await?;
            client.close(SWEEP_TIMEOUT).await;
            find_leases(url, |_| true)
        })
        .await
    }
}

/// Returns the `k8s:` URL for `url`, which may already be one if the cluster is external.
fn translate(url: &ConnectUrl) -> Result<String> {
    let mut params = url.clone().into_params();
    let mut rest = url.rest();
    let mut pairs = Vec::new();
    if url.scheme() == SCHEME {
        let address: SocketAddr = std::mem::take(&mut rest).trim_start_matches('/').parse()?;
        let direct = params.text("kubeconfig")?.ok_or("the URL has no `kubeconfig`")?;
        let kubeconfig = format!("{direct}.{}", address.port());
        let api = KubeApi::from_kubeconfig(Path::new(&direct))?;
        api.via(address).write_kubeconfig(Path::new(&kubeconfig), NAMESPACE)?;
        pairs.push(("kubeconfig".to_owned(), kubeconfig));
    }
    pairs.extend(params.take_for_driver(|_| true));
    let query: Vec<_> =
        pairs.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
    Ok(format!("k8s:{rest}?{}", query.join("&")))
}

/// Lists the Leases of a case's locks that `select` accepts. An external cluster is not searched.
fn find_leases(url: &ConnectUrl, select: fn(&Value) -> bool) -> Result<Vec<String>> {
    if url.scheme() != SCHEME {
        return Ok(Vec::new());
    }
    let mut params = url.clone().into_params();
    let kubeconfig = params.text("kubeconfig")?.ok_or("the URL has no `kubeconfig`")?;
    let prefix = params.text("prefix")?.ok_or("each case needs a `prefix` of its own")?;
    let start = format!("lockkit.{}", prefix.trim_end_matches(':'));
    let leases = KubeApi::from_kubeconfig(Path::new(&kubeconfig))?.leases(NAMESPACE)?;
    let describe = |lease: &Value| {
        let metadata = &lease["metadata"];
        let name = metadata["name"].as_str().filter(|name| name.starts_with(&start))?;
        // `poll_leftovers` recognizes a watermark by its scope.
        Some(format!("Lease {name} in the scope {}", metadata["labels"]["lockkit/scope"]))
    };
    Ok(leases.iter().filter(|lease| select(lease)).filter_map(describe).collect())
}

/// Uses the server's time of the last write, because some cases shift a holder's clock.
fn has_expired(lease: &Value) -> bool {
    let entries = lease["metadata"]["managedFields"].as_array().into_iter().flatten();
    let times = entries.filter_map(|entry| humantime::parse_rfc3339(entry["time"].as_str()?).ok());
    let duration = lease["spec"]["leaseDurationSeconds"].as_u64().map(Duration::from_secs);
    times.max().zip(duration).is_some_and(|(at, duration)| at + duration <= SystemTime::now())
}
