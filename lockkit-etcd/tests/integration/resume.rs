//! A resumed claim keeps the key of the detached one, whose client must leave that key alone.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::servers::{Action, Disconnect, Etcd, Rule, Toward};
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Key, LockExt, Mode, Released, Renewal,
    Resumption, Stage, Token,
};
use lockkit_etcd::EtcdLock;

use crate::batches::LIMIT;
use crate::clients::*;

const TTL: Duration = Duration::from_secs(120);
const PERMITS: Mode = Mode::Permit { limit: NonZeroU32::new(300).unwrap() };

fn contender(lock: &EtcdLock, mode: Mode) -> (Box<dyn Contender>, Token) {
    let claim = Claim::new(Key::new("a").unwrap(), mode, TTL);
    let token = claim.token;
    (lock.contend(claim), token)
}

async fn holding(lock: &EtcdLock, mode: Mode) -> (Box<dyn Contender>, Token) {
    let (mut holder, token) = contender(lock, mode);
    let attempt = holder.attempt(Stage::First, Deadline::after(LIMIT)).await.unwrap();
    assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
    (holder, token)
}

async fn detach(holder: &mut Box<dyn Contender>) {
    assert_eq!(holder.linger(TTL, Deadline::after(LIMIT)).await.unwrap(), Some(Released::Freed));
}

async fn resumes(contender: &mut Box<dyn Contender>, from: Token) -> bool {
    matches!(
        contender.resume(&[from], Deadline::after(LIMIT)).await.unwrap(),
        Resumption::Resumed { .. }
    )
}

async fn is_held(contender: &mut Box<dyn Contender>) -> bool {
    matches!(contender.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Extended(_))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_keeps_its_key_and_outlives_the_detaching_client() {
    let server = Etcd::start().unwrap();
    for mode in [Mode::Exclusive, Mode::Shared, PERMITS] {
        let [one, two] = [(); 2].map(|()| client(&[server.address()], ""));
        let (mut old, from) = holding(&one, mode).await;
        let before = server.keys(PREFIX).unwrap().remove(0);
        detach(&mut old).await;
        let (mut new, token) = contender(&two, mode);
        for _ in 0..2 {
            let resumed = new.resume(&[from], Deadline::after(LIMIT)).await.unwrap();
            let Resumption::Resumed { fence, .. } = resumed else { panic!("{mode}: {resumed:?}") };
            assert_eq!(fence, Some(before.created.cast_unsigned()), "{mode}");
        }
        let (mut second, _) = contender(&two, mode);
        assert!(!resumes(&mut second, from).await, "{mode}: resumed twice");
        assert_eq!(second.release(Deadline::after(LIMIT)).await.unwrap(), Released::NotFound);
        assert_eq!(old.release(Deadline::after(LIMIT)).await.unwrap(), Released::NotFound);
        drop(old);
        assert!(one.close(LIMIT).await);

        let stored = server.keys(PREFIX).unwrap();
        assert_eq!((stored.len(), &stored[0].key), (1, &before.key), "{mode}");
        assert!(stored[0].value.starts_with(token.to_string().as_bytes()), "{mode}");
        assert!(is_held(&mut new).await, "{mode}");
        assert_eq!(new.release(Deadline::after(LIMIT)).await.unwrap(), Released::Freed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_client_reuses_the_key_name() {
    let server = Etcd::start().unwrap();
    let clients = [(); 2].map(|()| client(&[server.address()], ""));
    let (mut holder, mut from) = holding(&clients[0], Mode::Shared).await;
    let name = server.keys(PREFIX).unwrap().remove(0).key;
    for lock in [&clients[0], &clients[1], &clients[0]] {
        detach(&mut holder).await;
        let (next, token) = contender(lock, Mode::Shared);
        holder = next;
        assert!(resumes(&mut holder, from).await);
        from = token;
        for lock in &clients {
            holding(lock, Mode::Shared).await.0.release(Deadline::after(LIMIT)).await.unwrap();
        }
        assert!(is_held(&mut holder).await);
    }
    holder.release(Deadline::after(LIMIT)).await.unwrap();
    drop(holder);
    let _held =
        (holding(&clients[0], Mode::Shared).await, holding(&clients[1], Mode::Shared).await);
    assert!(server.keys(PREFIX).unwrap().iter().all(|stored| stored.key != name));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_detached_holder_of_the_same_mode_is_resumed() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "");
    let (mut holder, held) = holding(&lock, Mode::Exclusive).await;
    let (mut waiter, waiting) = contender(&lock, Mode::Exclusive);
    waiter.attempt(Stage::Wait, Deadline::after(LIMIT)).await.unwrap();
    detach(&mut waiter).await;
    for from in [held, waiting] {
        let (mut other, _) = contender(&lock, Mode::Exclusive);
        assert!(!resumes(&mut other, from).await);
        assert_eq!(other.release(Deadline::after(LIMIT)).await.unwrap(), Released::NotFound);
    }
    detach(&mut holder).await;
    assert!(!resumes(&mut contender(&lock, Mode::Shared).0, held).await);
    assert!(resumes(&mut contender(&lock, Mode::Exclusive).0, held).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_is_found_beyond_the_first_page() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "");
    let mut holders = Vec::new();
    for _ in 0..260 {
        holders.push(holding(&lock, PERMITS).await);
    }
    let (last, from) = holders.last_mut().unwrap();
    detach(last).await;
    assert!(resumes(&mut contender(&lock, PERMITS).0, *from).await);
}

/// The create in doubt makes the client send a delete even after the claim has lingered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_release_does_not_delete_the_resumed_claim() {
    let (server, proxy) = proxied_server();
    let one = client(&[proxy.address()], "");
    let two = client(&[server.address()], "");
    holding(&one, Mode::Exclusive).await.0.release(Deadline::after(LIMIT)).await.unwrap();
    let (mut old, from) = contender(&one, Mode::Exclusive);
    proxy.blackhole(Toward::Client);
    old.attempt(Stage::Try, Deadline::after(Duration::from_secs(1))).await.unwrap_err();
    proxy.disconnect(Disconnect::Reset);
    proxy.pass(Toward::Client);
    assert!(matches!(
        old.attempt(Stage::Try, Deadline::after(LIMIT)).await,
        Ok(Attempt::Granted { .. })
    ));
    detach(&mut old).await;

    let (mut new, _) = contender(&two, Mode::Exclusive);
    assert!(resumes(&mut new, from).await);
    let released = old.release(Deadline::after(LIMIT)).await.unwrap();
    assert_eq!(released, Released::NotFound, "the late release deleted the key");
    assert!(is_held(&mut new).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resume_finds_its_own_token_after_a_lost_response() {
    let (server, proxy) = proxied_server();
    let one = client(&[server.address()], "");
    let two = client(&[proxy.address()], "");
    let (mut old, from) = holding(&one, Mode::Exclusive).await;
    detach(&mut old).await;
    let (mut new, token) = contender(&two, Mode::Exclusive);
    let cut = proxy.rule(
        Rule::requests(token.to_string()).act(Action::CutAtAnswer(Disconnect::Reset)).times(1),
    );
    // The client may repeat the request by itself.
    let _ = new.resume(&[from], Deadline::after(LIMIT)).await;
    assert!(cut.count() > 0);
    assert!(resumes(&mut new, from).await);
    assert!(is_held(&mut new).await);
    assert_eq!(new.release(Deadline::after(LIMIT)).await.unwrap(), Released::Freed);
    assert_eq!(server.keys(PREFIX).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_off_leaves_no_lease() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "op_timeout=20s");
    let guard = lock.acquire("a").await.unwrap();
    let ticket = guard.detach().await.unwrap();
    let detached = server.keys(PREFIX).unwrap().remove(0).lease;
    let _resumed = lock.resume(&ticket).await.unwrap();
    let etcd = etcd_client::Client::connect([server.address().to_string()], None).await;
    let leases = etcd.unwrap().leases().await.unwrap();
    assert!(leases.leases().iter().all(|lease| lease.id() != detached));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_off_without_access_to_the_linger_record_is_refused() {
    let server = Etcd::builder().user("app", "secret", "/locks/").start().unwrap();
    let options = "username=app&password=secret&names=raw&ttl=10m&op_timeout=20s";
    let lock = unprefixed_client(&server, options);
    let error = lock.acquire("/locks/a").await.unwrap().detach().await.unwrap_err();
    assert!(matches!(error, lockkit_core::Error::Permission(_)), "{error:?}");
    let _freed = lock.acquire(lockkit_core::Request::new("/locks/a").timeout(LIMIT)).await.unwrap();
}
