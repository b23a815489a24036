//! Shares raw-named Leases with a real client-go elector, `kube-scheduler`.

use std::time::{Duration, Instant};

use conformance_tests::servers::{KubeNamespace, Kubernetes, Process, until};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Guard, Key, LockExt, Request};
use lockkit_k8s::K8sLock;

const KEY: &str = "leader";

/// The TTL of a holder whose Lease a test lets expire.
const SHORT: Duration = Duration::from_secs(6);

/// Outlasts a test, so that expiry cannot explain a takeover.
const LONG: Duration = Duration::from_secs(300);

/// Guards only against a hang.
const LIMIT: Duration = Duration::from_secs(60);

struct Election {
    namespace: KubeNamespace<'static>,
    url: ConnectUrl,
}

impl Election {
    fn new() -> Self {
        let namespace = Kubernetes::shared().unwrap().namespace().unwrap();
        let kubeconfig = namespace.user(&["*"]).unwrap().kubeconfig();
        let url = format!("k8s:?names=raw&kubeconfig={}", kubeconfig.display());
        Self { namespace, url: ConnectUrl::parse(&url).unwrap() }
    }

    fn client(&self) -> K8sLock {
        K8sLock::from_url(&self.url).unwrap()
    }

    fn elector(&self, ttl: Duration) -> Process {
        self.namespace.elector(KEY, ttl).unwrap()
    }

    fn identity(&self) -> String {
        let lease = self.namespace.lease(KEY).unwrap().unwrap();
        lease["spec"]["holderIdentity"].as_str().unwrap().to_owned()
    }
}

fn is_leading(elector: &Process) -> bool {
    elector.output().to_lowercase().contains("successfully acquired lease")
}

fn wait_until_leading(elector: &Process) {
    until("the elector leads", LIMIT, || Ok(is_leading(elector))).unwrap();
}

async fn acquire(lock: &K8sLock, ttl: Duration) -> Guard {
    lock.acquire(Request::new(KEY).ttl(ttl).timeout(LIMIT)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier: interop"]
async fn a_release_hands_over_in_both_directions() {
    let election = Election::new();
    let lock = election.client();
    let first = acquire(&lock, LONG).await;
    let elector = election.elector(LONG);
    assert!(!is_leading(&elector));
    first.release().await.unwrap();
    wait_until_leading(&elector);

    assert!(lock.try_acquire(KEY).await.unwrap().is_none());
    let holder = lock.inspect(&Key::new(KEY).unwrap()).await.unwrap().unwrap();
    assert_eq!((holder.label, holder.fence), (Some(election.identity()), None));

    let waiter = tokio::spawn(async move { acquire(&lock, LONG).await });
    elector.terminate().unwrap();
    let second = waiter.await.unwrap();
    assert!(second.fence() > first.fence());
    second.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier: interop"]
async fn the_elector_waits_while_lockkit_renews_and_takes_over_when_it_stops() {
    let election = Election::new();
    let lock = election.client();
    let guard = acquire(&lock, SHORT).await;
    let elector = election.elector(SHORT);
    tokio::time::sleep(SHORT * 2).await;
    assert!(guard.is_held() && !is_leading(&elector), "{}", elector.output());

    // Nothing renews a detached claim.
    let last_write = Instant::now();
    let ticket = guard.detach().await.unwrap();
    wait_until_leading(&elector);
    assert!(last_write.elapsed() >= SHORT, "the elector took over an unexpired Lease");
    // The elector has kept lockkit's annotations.
    lock.resume(&ticket).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier: interop"]
async fn lockkit_waits_while_the_elector_renews_and_takes_over_when_it_is_paused() {
    let election = Election::new();
    let elector = election.elector(SHORT);
    wait_until_leading(&elector);
    let lock = election.client();
    let identity = election.identity();
    let waiter = tokio::spawn(async move { acquire(&lock, LONG).await });
    tokio::time::sleep(SHORT * 2).await;
    assert!(!waiter.is_finished() && election.identity() == identity);

    elector.stop().unwrap();
    let lease = election.namespace.lease(KEY).unwrap().unwrap();
    let renewed: k8s_openapi::jiff::Timestamp =
        lease["spec"]["renewTime"].as_str().unwrap().parse().unwrap();
    let guard = waiter.await.unwrap();
    let age = std::time::SystemTime::from(renewed).elapsed().unwrap();
    assert!(age >= SHORT, "lockkit took over a Lease that was renewed {age:?} ago");
    assert!(guard.is_held() && election.identity() != identity);
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier: interop"]
async fn a_client_that_tries_once_takes_over_from_a_killed_elector() {
    let election = Election::new();
    let elector = election.elector(SHORT);
    wait_until_leading(&elector);
    elector.kill().unwrap();
    let start = Instant::now();
    let guard = loop {
        if let Some(guard) = election.client().try_acquire(KEY).await.unwrap() {
            break guard;
        }
        assert!(start.elapsed() < LIMIT, "the Lease is still busy");
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    guard.release().await.unwrap();
    // The elector created the Lease, so the release clears it instead of deleting it.
    assert_eq!(election.identity(), "");
    wait_until_leading(&election.elector(SHORT));
}
