//! Requests that reach the store after their claim's lease has ended and a rival has acquired the key.
//!
//! These cases detect check-then-act: an operation that reads the key in one request, and changes it
//! unconditionally in a later one. They delay each request of the operation in turn. The proxy holds
//! all of the client's traffic from then on, so a copy on another connection is delayed too.

use lockkit_core::{BootInstant, Contender, Deadline, Stage};
use tokio::task::{JoinHandle, JoinSet};

use crate::cases::case::case_group;
use crate::fixture::check::{assert_excludes, join, must_acquire, release};
use crate::fixture::contender::{REQUEST_TIMEOUT, contend, expect_grant, send_release};
use crate::fixture::context::{Client, Test, close};
use crate::fixture::network::Network;
use crate::fixture::simulated::now;
use crate::fixture::timing::stretched;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "delayed";
    acquire_does_not_affect_a_rival [Network] safety;
    repeated_acquire_does_not_affect_a_rival [Network] safety;
    renewal_does_not_affect_a_rival [Network] safety;
    release_does_not_affect_a_rival [Network] safety;
}

/// Ends the case if an operation polls the store, and so always has another request.
const MAX_TRIALS: usize = 12;

async fn acquire_does_not_affect_a_rival(t: Test) {
    delay_each_request(&t, Operation::Acquire).await;
}

/// The attempt finds its own claim, as it does after a lost response.
async fn repeated_acquire_does_not_affect_a_rival(t: Test) {
    delay_each_request(&t, Operation::RepeatedAcquire).await;
}

async fn renewal_does_not_affect_a_rival(t: Test) {
    delay_each_request(&t, Operation::Renewal).await;
}

async fn release_does_not_affect_a_rival(t: Test) {
    delay_each_request(&t, Operation::Release).await;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Acquire,
    RepeatedAcquire,
    Renewal,
    Release,
}

impl Operation {
    /// Any result is allowed. The lease log reports a grant that overlaps the rival's.
    async fn run(self, mut claim: Box<dyn Contender>) -> Box<dyn Contender> {
        let deadline = Deadline::after(stretched(REQUEST_TIMEOUT));
        let has_failed = match self {
            Self::Acquire | Self::RepeatedAcquire => {
                claim.attempt(Stage::First, deadline).await.is_err()
            }
            Self::Renewal => claim.renew(deadline).await.is_err(),
            Self::Release => claim.release(deadline).await.is_err(),
        };

        // A migration reaches its old store without a proxy, so a session there keeps the claim until
        // it is released. `lockkit-core` also cleans up after an unknown outcome.
        if has_failed {
            let _ = claim.release(Deadline::after(REQUEST_TIMEOUT)).await;
        }
        claim
    }
}

/// Runs one trial for each request. They overlap, so that the case waits for expiry only twice.
async fn delay_each_request(t: &Test, operation: Operation) {
    let rival = t.client().await;
    let third = t.client().await;
    let mut trials = JoinSet::new();
    let mut forwarded = 0;

    for _ in 0..MAX_TRIALS {
        let trial = Trial::start(t, operation).await;
        if trial.network.advance(&trial.call, forwarded).await {
            forwarded += 1;
            let why = format!("the rival holds the key after request {forwarded} of {operation:?}");
            trials.spawn(trial.overtake(t.clone(), rival.clone(), third.clone(), why));
            continue;
        }

        // On a slow machine, the operation may have ended early because its claim had expired.
        let is_conclusive = trial.lease_end.is_none_or(|end| now() < end);
        trials.spawn(trial.deliver());
        if is_conclusive {
            break;
        }
    }
    trials.join_all().await;
}

/// Opens the connections and sessions, whose requests would otherwise count as the operation's. Unlike
/// [`Test::warm_up`], this tolerates a stall that outlasts the short TTL.
async fn warm_up(t: &Test, client: &Client) {
    for _ in 0..2 {
        let mut claim = contend(client, t.short_request(&t.key("first")));
        expect_grant(&mut claim, Stage::First).await;
        send_release(&mut claim).await;
    }
}

/// One call of an operation, with its own key and client.
struct Trial {
    key: String,
    client: Client,
    network: Network,
    /// `None` if the claim was not held before the call.
    lease_end: Option<BootInstant>,
    call: JoinHandle<Box<dyn Contender>>,
}

impl Trial {
    /// Starts the call while the proxy holds the client's requests.
    async fn start(t: &Test, operation: Operation) -> Self {
        let key = t.key("a");
        let (client, network) = t.proxied_client().await;
        warm_up(t, &client).await;

        let mut claim = contend(&client, t.short_request(&key));
        let mut lease_end = None;
        if operation != Operation::Acquire {
            lease_end = Some(expect_grant(&mut claim, Stage::First).await.1);
        }

        network.hold_requests();
        let call = tokio::spawn(operation.run(claim));
        Self { key, client, network, lease_end, call }
    }

    /// Lets `rival` acquire the key, delivers the requests, and checks that `third` is still refused.
    async fn overtake(self, t: Test, rival: Client, third: Client, why: String) {
        let request = t.patient_request(&self.key);
        let guard = must_acquire(&*rival, request.clone()).await;
        self.deliver().await;

        // A late request may have left the rival's claim in place, but given it the short TTL.
        t.wait_for_expiry().await;
        assert_excludes([&guard], &*third, request, &why).await;
        release(&guard).await;
    }

    /// Lets the call finish, and cleans up as `lockkit-core` would.
    async fn deliver(self) {
        self.network.pass_requests();
        let mut claim = join(self.call).await;
        // This can fail if the claim's session or connection has ended, which also frees the claim.
        let _ = claim.release(Deadline::after(REQUEST_TIMEOUT)).await;
        drop(claim);

        // Close while the proxies still exist, so that the client can end its session.
        assert_unless_starved!(close(&self.client).await, "the delayed client did not close");
    }
}
