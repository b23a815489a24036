//! Requests that reach the server late or twice. The tests use `from_client` to intercept them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{KubeApi, KubeUser};
use http::{Request, Response};
use kube::client::Body;
use lockkit_core::support::Mutex;
use lockkit_core::{
    Deadline, DistributedLock, LockExt, Released, Renewal, Resumption, Settings, Stage,
};
use lockkit_k8s::{K8sLock, K8sOptions};
use serde_json::Value;

use crate::fixture::*;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// Fails without forwarding the request. [`Tap::deliver`] can do that later.
    Delay,
    LoseResponse,
    /// Forwards the request twice, as kube's retries may, and returns the second response.
    Repeat,
}

/// Forwards a client's requests to the server, and records its writes.
struct Tap {
    api: KubeApi,
    next_write: Mutex<Option<Fault>>,
    writes: Mutex<Vec<(String, String, Value)>>,
    /// Deletes wait while this is locked.
    delete_gate: tokio::sync::Mutex<()>,
}

impl Tap {
    fn client(user: &KubeUser<'_>, namespace: &str) -> (K8sLock, Arc<Self>) {
        let tap = Arc::new(Self {
            api: user.api().clone(),
            next_write: Mutex::default(),
            writes: Mutex::default(),
            delete_gate: tokio::sync::Mutex::default(),
        });
        let shared = Arc::clone(&tap);
        let service = tower::service_fn(move |request| Arc::clone(&shared).forward(request));
        let client = kube::Client::new(service, namespace);
        let mut settings = Settings::default();
        settings.op_timeout = Some(settings.ttl);
        (K8sLock::from_client(client, settings, K8sOptions::default()).unwrap(), tap)
    }

    async fn forward(self: Arc<Self>, request: Request<Body>) -> io::Result<Response<Body>> {
        let method = request.method().to_string();
        let path = request.uri().to_string();
        let body = request.into_body().collect_bytes().await.unwrap();
        let body: Option<Value> = serde_json::from_slice(&body).ok();
        let fault = body.as_ref().and_then(|body| {
            self.writes.lock().push((method.clone(), path.clone(), body.clone()));
            self.next_write.lock().take()
        });
        if method == "DELETE" {
            drop(self.delete_gate.lock().await);
        }
        let send = move || self.api.request(&method, &path, body.as_ref()).unwrap();
        let response = tokio::task::spawn_blocking(move || match fault {
            None => Some(send()),
            Some(Fault::Delay) => None,
            Some(Fault::LoseResponse) => {
                send();
                None
            }
            Some(Fault::Repeat) => [send(), send()].into_iter().last(),
        });
        let response = response.await?.ok_or(io::ErrorKind::TimedOut)?;
        let body = Body::from(response.body.to_string().into_bytes());
        Ok(Response::builder().status(response.status).body(body).unwrap())
    }

    fn fail_next_write(&self, fault: Fault) {
        *self.next_write.lock() = Some(fault);
    }

    /// Sends all recorded writes with one of `methods` again, and returns their status codes.
    fn deliver(&self, methods: &[&str]) -> Vec<u16> {
        let writes = self.writes.lock().clone();
        let writes = writes.iter().filter(|(method, ..)| methods.contains(&method.as_str()));
        let send = |(method, path, body): &(String, String, Value)| {
            self.api.request(method, path, Some(body)).unwrap().status
        };
        writes.map(send).collect()
    }
}

/// Without a `uid`, the server would re-create the Lease.
#[tokio::test]
async fn late_renewals_and_releases_have_no_effect() {
    let (namespace, user) = namespace();
    let (lock, tap) = Tap::client(&user, namespace.name());
    let mut holder = contender(&lock, "a", LONG);
    grant(&mut holder).await;
    holder.renew(Deadline::after(LIMIT)).await.unwrap();
    tap.fail_next_write(Fault::Delay);
    assert!(holder.renew(Deadline::after(LIMIT)).await.unwrap_err().is_retryable());
    assert_eq!(holder.release(Deadline::after(LIMIT)).await.unwrap(), Released::Freed);

    assert_eq!(tap.deliver(&["PUT"]), [409, 409]);
    assert!(namespace.leases().unwrap().is_empty());
    let next = client(&user, "").acquire("a").await.unwrap();
    assert_eq!(tap.deliver(&["POST", "PUT", "DELETE"]), [409; 4]);
    next.release().await.unwrap();
}

/// A takeover keeps the Lease's `uid`, so only its version shows that the list is out of date.
#[tokio::test]
async fn a_sweep_spares_a_lease_that_is_taken_over_after_its_list() {
    let (namespace, user) = namespace();
    let crashed = client(&user, "clock_skew=1h");
    grant(&mut contender(&crashed, "a", Duration::from_secs(1))).await;
    // Its own sweep must not delete the Lease.
    crashed.close(LIMIT).await;
    let (sweeper, tap) = Tap::client(&user, namespace.name());
    let has_expired = async || sweeper.inspect(&key("a")).await.unwrap().is_none();
    eventually(Strict(LIMIT), "the Lease expires", has_expired).await;

    let gate = tap.delete_gate.lock().await;
    // The first grant starts a sweep.
    let trigger = sweeper.acquire("b").await.unwrap();
    let is_deleting = async || tap.writes.lock().iter().any(|(method, ..)| method == "DELETE");
    eventually(Strict(LIMIT), "the sweep sends its delete", is_deleting).await;
    let successor = client(&user, "clock_skew=0s").acquire("a").await.unwrap();
    drop(gate);
    trigger.release().await.unwrap();
    assert!(sweeper.close(LIMIT).await);
    assert!(count_requests(&user, "delete") >= 2, "the sweep's delete did not reach the server");

    let rival = client(&user, "").try_acquire("a").await.unwrap();
    assert!(rival.is_none() && successor.is_held(), "two holders");
    successor.release().await.unwrap();
}

#[tokio::test]
async fn a_renewal_does_not_recreate_a_deleted_lease() {
    let (namespace, user) = namespace();
    let mut holder = contender(&client(&user, ""), "a", LONG);
    grant(&mut holder).await;
    namespace.delete_lease(name_of(&only_lease(&namespace))).unwrap();
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Gone));
    assert!(namespace.leases().unwrap().is_empty());
}

/// The Lease has the claim's token again, but another holder had the key in between.
#[tokio::test]
async fn a_late_create_does_not_revive_the_claim() {
    let (namespace, user) = namespace();
    let (lock, tap) = Tap::client(&user, namespace.name());
    let mut holder = contender(&lock, "a", LONG);
    tap.fail_next_write(Fault::Delay);
    holder.attempt(Stage::Try, Deadline::after(LIMIT)).await.unwrap_err();
    grant(&mut holder).await;
    let token = lock.inspect(&key("a")).await.unwrap().unwrap().token.unwrap();
    namespace.delete_lease(name_of(&only_lease(&namespace))).unwrap();
    client(&user, "").acquire("a").await.unwrap().release().await.unwrap();

    assert_eq!(tap.deliver(&["POST"]), [201, 409]);
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Gone));
    assert_eq!(
        holder.linger(LONG, Deadline::after(LIMIT)).await.unwrap(),
        Some(Released::NotFound)
    );
    let resumed =
        contender(&lock, "a", LONG).resume(&[token], Deadline::after(LIMIT)).await.unwrap();
    assert!(matches!(resumed, Resumption::Gone));
    assert_eq!(holder.release(Deadline::after(LIMIT)).await.unwrap(), Released::NotFound);
    assert!(namespace.leases().unwrap().is_empty());
}

#[tokio::test]
async fn a_retry_finds_the_effect_of_a_write_without_a_response() {
    let (namespace, user) = namespace();
    let (lock, tap) = Tap::client(&user, namespace.name());
    let mut holder = contender(&lock, "a", LONG);
    tap.fail_next_write(Fault::LoseResponse);
    holder.attempt(Stage::Try, Deadline::after(LIMIT)).await.unwrap_err();
    let (fence, _) = grant(&mut holder).await;
    for _ in 0..2 {
        assert!(matches!(
            holder.renew(Deadline::after(LIMIT)).await.unwrap(),
            Renewal::Extended(_)
        ));
        tap.fail_next_write(Fault::LoseResponse);
        holder.renew(Deadline::after(LIMIT)).await.unwrap_err();
    }
    assert_eq!(lock.inspect(&key("a")).await.unwrap().unwrap().fence, Some(fence));
    assert_eq!(holder.release(Deadline::after(LIMIT)).await.unwrap(), Released::Freed);
    assert!(namespace.leases().unwrap().is_empty());
}

#[tokio::test]
async fn the_retries_of_an_application_client_are_safe() {
    let (namespace, user) = namespace();
    let (lock, tap) = Tap::client(&user, namespace.name());
    let mut holder = contender(&lock, "a", LONG);
    tap.fail_next_write(Fault::Repeat);
    grant(&mut holder).await;
    tap.fail_next_write(Fault::Repeat);
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Extended(_)));
    tap.fail_next_write(Fault::Repeat);
    holder.release(Deadline::after(LIMIT)).await.unwrap();
    assert!(namespace.leases().unwrap().is_empty());
}
