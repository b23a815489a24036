//! A `try_acquire` attempt that is repeated after an error with an unknown outcome.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::servers::{Action, Disconnect, Etcd, Proxy, Rule, Toward};
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Key, Mode, Request, Stage,
};
use lockkit_etcd::EtcdLock;

use crate::batches::{LIMIT, renew_all};
use crate::clients::*;

const TTL: Duration = Duration::from_secs(60);
const ONE_PERMIT: Mode = Mode::Permit { limit: NonZeroU32::MIN };

/// Returns a contender for the lock `a`, and the name that its key will have.
async fn contender(server: &Etcd, lock: &EtcdLock, mode: Mode) -> (Box<dyn Contender>, Vec<u8>) {
    let new = || lock.contend(Claim::new(Key::new("a").unwrap(), mode, TTL));
    // The next claim reuses the lease and the key name of this one.
    let mut first = new();
    assert!(matches!(
        first.attempt(Stage::Try, Deadline::after(LIMIT)).await,
        Ok(Attempt::Granted { .. })
    ));
    let name = server.keys(PREFIX).unwrap().remove(0).key;
    first.release(Deadline::after(LIMIT)).await.unwrap();
    drop(first);
    (new(), name)
}

/// Makes an attempt whose responses are lost.
async fn attempt_without_response(proxy: &Proxy, contender: &mut Box<dyn Contender>) {
    proxy.blackhole(Toward::Client);
    contender.attempt(Stage::Try, Deadline::after(Duration::from_secs(1))).await.unwrap_err();
    proxy.disconnect(Disconnect::Reset);
    proxy.pass(Toward::Client);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_finds_the_key_of_the_first_attempt() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let (server, proxy) = proxied_server();
        let lock = client(&[proxy.address()], "");
        let (mut contender, _) = contender(&server, &lock, mode).await;
        attempt_without_response(&proxy, &mut contender).await;
        let first = server.keys(PREFIX).unwrap().remove(0);
        let attempt = contender.attempt(Stage::Try, Deadline::after(LIMIT)).await.unwrap();
        let Attempt::Granted { fence, .. } = attempt else { panic!("{mode}: {attempt:?}") };
        assert_eq!(fence, Some(first.created.cast_unsigned()), "{mode}");

        // The claim is on the new lease only, so it can be renewed in a batch.
        let mut holders = crate::batches::hold(&lock, 3, TTL).await;
        holders.push(contender);
        let reads = || server.messages("Range").unwrap();
        let before = reads();
        for _ in 0..5 {
            assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
        }
        assert!(reads() - before < 5, "{mode}: the claim is always renewed individually");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_leaves_no_key_if_the_lock_is_busy() {
    for mode in [Mode::Exclusive, ONE_PERMIT] {
        let (server, proxy) = proxied_server();
        let lock = client(&[proxy.address()], "");
        let rival = client(&[server.address()], "");
        let (mut contender, _) = contender(&server, &lock, mode).await;
        let request = match mode {
            Mode::Permit { limit } => Request::new("a").permit(limit),
            _ => Request::new("a"),
        };
        let guard = must_acquire(&rival, request).await;
        attempt_without_response(&proxy, &mut contender).await;
        let attempt = contender.attempt(Stage::Try, Deadline::after(LIMIT)).await.unwrap();
        let Attempt::Busy { holder, .. } = attempt else { panic!("{mode}: {attempt:?}") };
        assert_eq!(holder.unwrap().fence, guard.fence(), "{mode}");
        assert_eq!(server.keys(PREFIX).unwrap().len(), 1, "{mode}");
    }
}

/// The delete could arrive after the grant, and free the lock while it is held.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_is_not_granted_after_a_delete_with_an_unknown_outcome() {
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], "");
    let rival = client(&[server.address()], "");
    let (mut contender, name) = contender(&server, &lock, Mode::Exclusive).await;
    let guard = must_acquire(&rival, "a").await;
    attempt_without_response(&proxy, &mut contender).await;

    // A gRPC frame whose only field is the key.
    let len = u8::try_from(name.len()).unwrap();
    let delete = [&[0, 0, 0, 0, len + 2, 0x0A, len], &name[..]].concat();
    let cut = proxy.rule(Rule::requests(delete).act(Action::Cut(Disconnect::Reset)));
    contender.attempt(Stage::Try, Deadline::after(LIMIT)).await.unwrap_err();
    assert!(cut.count() > 0, "the attempt failed before the delete");
    proxy.clear_rules();

    guard.release().await.unwrap();
    let attempt = contender.attempt(Stage::Try, Deadline::after(LIMIT)).await.unwrap();
    assert!(matches!(attempt, Attempt::Busy { .. }), "{attempt:?}");
    assert!(server.keys(PREFIX).unwrap().is_empty());
}
