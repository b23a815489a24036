//! etcd configurations: a single server, a server with TLS and authentication, and a three-member
//! cluster. Each case has its own key prefix.

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::histories::Fault;
use conformance_tests::servers::{self, Etcd, EtcdCluster, Program, Result, Started};
use conformance_tests::{MidRunFault, Subject, async_trait};
use lockkit_core::DistributedLock;
use lockkit_core::url::ConnectUrl;
use lockkit_etcd::EtcdLock;

use crate::faults::{Faults, etcd as faults};
use crate::leftovers::poll_leftovers;

const CLI: Program = Program { name: "etcdctl", package: "etcd-client" };

/// How long a dead holder's claim may outlive its TTL. TTLs are rounded to whole seconds, and the
/// server checks for expired leases twice a second.
const GRANULARITY: Duration = Duration::from_millis(1500);

pub(crate) struct EtcdBackend {
    name: &'static str,
    start: fn() -> Result<Started>,
    midway: Option<MidRunFault>,
    faults: Option<Faults>,
}

pub(crate) static ALL: [EtcdBackend; 3] = [
    EtcdBackend {
        name: "etcd-cluster",
        start: start_cluster,
        midway: Some(MidRunFault { name: "another_leader", act: transfer_leadership }),
        faults: Some(faults::cluster),
    },
    EtcdBackend { name: "etcd-tls", start: start_with_tls, midway: None, faults: None },
    EtcdBackend { name: "etcd", start, midway: None, faults: None },
];

fn start() -> Result<Started> {
    let server = Etcd::start()?;
    let url = format!("etcd://{}?prefix={{space}}:", server.address());
    Ok(Started::new(url, server))
}

/// Uses mutual TLS and a user who is restricted to one prefix.
fn start_with_tls() -> Result<Started> {
    let server = Etcd::builder().tls().user("app", "secret", "app:").start()?;
    let files = server.certificates()?;
    let (certificate, key) = files.client();
    let url = format!(
        "etcds://app:secret@{}?tls_ca={}&tls_cert={}&tls_key={}&prefix=app:{{space}}:",
        server.address(),
        files.authority().display(),
        certificate.display(),
        key.display(),
    );
    Ok(Started::new(url, server))
}

fn start_cluster() -> Result<Started> {
    let cluster = EtcdCluster::start()?;
    let url = format!("etcd://{}?prefix={{space}}:", cluster.hosts());
    Ok(Started::new(url, cluster))
}

fn transfer_leadership(started: &Started) -> Result<()> {
    let cluster = started.servers::<EtcdCluster>();
    let cluster = cluster
        .ok_or_else(|| servers::ServerError::new("the started servers are not an etcd cluster"))?;
    cluster.move_leader((cluster.leader()? + 1) % cluster.members().len())
}

#[async_trait]
impl Subject for EtcdBackend {
    fn name(&self) -> &'static str {
        self.name
    }

    fn start(&self) -> Result<Option<Started>> {
        (self.start)().map(Some)
    }

    fn midway(&self) -> Option<MidRunFault> {
        self.midway
    }

    fn faults<'a>(&self, started: &'a Started, _: &ConnectUrl) -> Vec<Fault<'a>> {
        self.faults.map_or_default(|faults| faults(started, ""))
    }

    fn has_chaos_test(&self) -> bool {
        self.faults.is_some()
    }

    fn has_connect_timeout(&self) -> bool {
        true
    }

    fn supports_migration(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> lockkit_core::Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(EtcdLock::from_url(url)?))
    }

    fn granularity(&self) -> Duration {
        GRANULARITY
    }

    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        poll_leftovers(|| async { find_leftovers(url) }).await
    }
}

/// Lists the keys left under a case's prefix, using the credentials in `url`.
///
/// Leases and watches have no prefix, so they cannot be attributed to one of the concurrent cases.
/// They end with the case's connections, which the suite checks separately.
fn find_leftovers(url: &ConnectUrl) -> Result<Vec<String>> {
    let mut params = url.clone().into_params();
    let prefix = params.text_or_empty("prefix");
    let prefix =
        prefix.ok_or_else(|| servers::ServerError::new("each case needs a `prefix` of its own"))?;
    let mut args = vec!["--command-timeout=5s".to_owned()];
    for (option, name) in [("cacert", "tls_ca"), ("cert", "tls_cert"), ("key", "tls_key")] {
        if let Ok(Some(file)) = params.text(name) {
            args.push(format!("--{option}={file}"));
        }
    }
    let rest = url.rest().trim_start_matches('/');
    let (user, hosts) = match rest.rsplit_once('@') {
        Some((user, hosts)) => (Some(user), hosts),
        None => (None, rest),
    };
    args.extend(user.map(|user| format!("--user={user}")));
    let scheme = if url.scheme() == "etcds" { "https" } else { "http" };
    let hosts: Vec<_> = hosts.split(',').map(|host| format!("{scheme}://{host}")).collect();
    args.push(format!("--endpoints={}", hosts.join(",")));
    args.extend(["get", "--prefix", "--keys-only", &prefix].map(str::to_owned));
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let keys = CLI.run(&args)?;
    Ok(keys.lines().filter(|line| !line.is_empty()).map(|line| format!("key {line}")).collect())
}
