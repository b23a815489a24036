//! The ACLs of nodes below a private parent, and the rotation of its password.

use std::fs;
use std::time::{Duration, Instant};

use conformance_tests::servers::{Framing, Proxy, Stale, Toward};
use lockkit_core::support::{Check, Finding};
use lockkit_core::{Deadline, DistributedLock, Error, Key, LockExt};
use lockkit_zk::ZkLock;
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use super::fixture::*;

/// A `digest` login, and its id in an ACL.
type User = (&'static str, &'static str);

const OLD: User = ("app:old", "app:NXSyuZZQeiIPi9Pa8KiXbN+97DE=");
const NEW: User = ("app:new", "app:F6NZvpKMHZsgQ+kj6xE/hKLA8/8=");
const BOB: User = ("bob:secret", "bob:fyVmFCwVbTJYrznoSu1koqYEYF0=");

const KEY: &str = "k";

fn entry((_, id): User, permission: Permission) -> Acl {
    Acl::new(permission, AuthId::new("digest", id))
}

fn all(users: &[User]) -> Vec<Acl> {
    users.iter().map(|user| entry(*user, Permission::ALL)).collect()
}

fn cdr() -> Permission {
    Permission::CREATE | Permission::DELETE | Permission::READ
}

/// A node on the shared server, and a session that has every user's identity.
struct Parent {
    path: &'static str,
    zk: Client,
}

impl Parent {
    async fn create(path: &'static str, acl: &[Acl]) -> Self {
        let mut connector = Client::connector().with_session_timeout(TIMEOUT);
        for (login, _) in [OLD, NEW, BOB] {
            connector = connector.with_auth("digest", login.as_bytes());
        }
        let zk = connector.connect(&server().address().to_string()).await.unwrap();
        zk.create(path, &[], &CreateMode::Persistent.with_acls(Acls::new(acl))).await.unwrap();
        Self { path, zk }
    }

    fn client(&self, (login, _): User, params: &str) -> ZkLock {
        open(&format!("zk://{login}@{}{}?{LONG_TIMEOUTS}&{params}", server().address(), self.path))
    }

    async fn set_acl(&self, acl: &[Acl]) {
        self.zk.set_acl(self.path, acl, None).await.unwrap();
    }

    /// The path and ACL of every descendant.
    async fn descendants(&self) -> Vec<(String, Vec<Acl>)> {
        let mut found = Vec::new();
        let mut pending = vec![self.path.to_owned()];
        while let Some(path) = pending.pop() {
            for child in self.zk.list_children(&path).await.unwrap_or_default() {
                let child = format!("{path}/{child}");
                found.extend(self.zk.get_acl(&child).await.map(|(acl, _)| (child.clone(), acl)));
                pending.push(child);
            }
        }
        found
    }

    /// Waits until there are `count` descendants, which all have the `expected` ACL.
    async fn assert_descendants(&self, count: usize, expected: &[Acl]) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found = self.descendants().await;
            if found.len() == count && found.iter().all(|(_, acl)| acl == expected) {
                return;
            }
            assert!(Instant::now() < deadline, "unexpected ACLs: {found:#?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn job() -> Key {
    Key::new("job").unwrap()
}

async fn open_acl_finding(lock: &ZkLock) -> Option<Finding> {
    let findings =
        lock.administer().servers().await.unwrap().into_iter().flat_map(|server| server.findings);
    findings.into_iter().find(|finding| finding.check == Check::OpenAcl)
}

/// Passes a key and a watermark between the clients in both directions.
async fn assert_shared(a: &ZkLock, b: &ZkLock) {
    for (value, first, second) in [(1, a, b), (2, b, a)] {
        let guard = must_acquire(first, KEY).await;
        assert!(second.try_acquire(KEY).await.unwrap().is_none());
        guard.extend().await.unwrap();
        let waiter = tokio::spawn(second.acquire(waiting_request(KEY)));
        guard.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();
        first.administer().raise_watermark(&job(), value).await.unwrap();
        assert_eq!(second.administer().watermark(&job()).await.unwrap(), value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_gets_the_acl_of_a_private_parent() {
    let acl = [entry(OLD, Permission::ALL), Acl::new(Permission::READ, AuthId::anyone())];
    let parent = Parent::create("/acl-private", &acl).await;
    // Each client is new, and the second and fourth find their lock's or watermark's node.
    let client = || parent.client(OLD, "prefix=a/b/");
    let locks = [client(), client(), client(), client()];
    let _first = holding(&locks[0], KEY).await;
    let _second = tokio::spawn(locks[1].acquire(waiting_request(KEY).timeout(TIMEOUT * 2)));
    locks[2].administer().raise_watermark(&job(), 1).await.unwrap();
    locks[3].administer().raise_watermark(&job(), 2).await.unwrap();
    // Two ancestors, a lock with two claims, and a watermark with its value.
    parent.assert_descendants(7, &acl).await;
    assert_eq!(open_acl_finding(&locks[0]).await, None);

    let stranger = open(&format!("zk://{}/acl-private?prefix=a/b/", server().address()));
    assert!(matches!(stranger.try_acquire(KEY).await, Err(Error::Permission(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raw_name_inherits_from_its_own_ancestors() {
    let private = Parent::create("/acl-raw", &all(&[OLD])).await;
    let public = Parent::create("/acl-raw-open", &Acls::anyone_all()).await;
    let lock = open(&format!("zk://app:old@{}?prefix=&names=raw", server().address()));
    let _private = must_acquire(&lock, "/acl-raw/orders/42").await;
    let _public = must_acquire(&lock, "/acl-raw-open/orders/42").await;
    private.assert_descendants(3, &all(&[OLD])).await;
    public.assert_descendants(3, &Acls::anyone_all()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_gets_the_acl_of_a_lock_node_that_admits_another_user() {
    let parent = Parent::create("/acl-wider", &all(&[OLD])).await;
    let both = all(&[OLD, BOB]);
    let options = CreateMode::Persistent.with_acls(Acls::new(&both));
    parent.zk.create("/acl-wider/k", &[], &options).await.unwrap();
    let locks = [OLD, BOB].map(|user| parent.client(user, "prefix="));
    locks[0].ping().await.unwrap();
    let _guard = must_acquire(&locks[0], KEY).await;
    parent.assert_descendants(2, &both).await;
    assert!(locks[1].try_acquire(KEY).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_url_overrides_the_parent() {
    let parent = Parent::create("/acl-override", &all(&[OLD])).await;
    let lock = parent.client(OLD, "acl=world");
    let _guard = must_acquire(&lock, KEY).await;
    parent.assert_descendants(2, &Acls::anyone_all()).await;
    assert!(open_acl_finding(&lock).await.unwrap().cause.contains("`acl`"));

    // 0.1.5 creates the same nodes.
    let inheriting = parent.client(OLD, "");
    let finding = open_acl_finding(&inheriting).await.unwrap();
    assert!(finding.cause.contains("`/acl-override/lockkit:k`"), "{finding}");
    assert!(inheriting.try_acquire(KEY).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_masked_acl_is_reported_instead_of_copied() {
    let acl = [entry(OLD, cdr()), entry(BOB, Permission::ALL)];
    let parent = Parent::create("/acl-masked", &acl).await;
    let lock = parent.client(OLD, "");
    lock.ping().await.unwrap();
    let guard = lock.acquire(waiting_request(KEY)).await.expect("a user with `cdr` can lock");
    parent.assert_descendants(2, &Acls::anyone_all()).await;
    guard.release().await.unwrap();
    assert_shared(&lock, &parent.client(OLD, "")).await;

    let finding = open_acl_finding(&lock).await.unwrap();
    assert!(finding.text().contains("ADMIN") && !finding.is_warning(), "{finding}");
    assert!(lock.core().findings().iter().all(|finding| finding.check != Check::OpenAcl));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_keep_sharing_a_parent() {
    let world = |permission| Acl::new(permission, AuthId::anyone());
    let no_delete = Permission::CREATE | Permission::READ | Permission::ADMIN;
    for (path, acl) in [
        ("/acl-two", all(&[OLD, BOB])),
        ("/acl-one-admin", vec![entry(OLD, Permission::ALL), entry(BOB, cdr())]),
        ("/acl-other-admin", vec![entry(OLD, cdr()), entry(BOB, Permission::ALL)]),
        ("/acl-no-delete", vec![entry(OLD, no_delete), entry(BOB, no_delete)]),
        ("/acl-world-cr", vec![entry(OLD, Permission::ALL), world(no_delete)]),
        ("/acl-world-c", vec![world(Permission::CREATE)]),
        ("/acl-ip", vec![Acl::new(cdr(), AuthId::new("ip", "127.0.0.1"))]),
    ] {
        let parent = Parent::create(path, &acl).await;
        assert_shared(&parent.client(OLD, ""), &parent.client(BOB, "")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_parent_is_not_reported() {
    let parent = Parent::create("/acl-open", &Acls::anyone_all()).await;
    let lock = parent.client(OLD, "");
    let _guard = must_acquire(&lock, KEY).await;
    parent.assert_descendants(2, &Acls::anyone_all()).await;
    assert_eq!(open_acl_finding(&lock).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inheriting_costs_no_round_trip() {
    const LATENCY: Duration = Duration::from_millis(600);
    let _parent = Parent::create("/acl-latency", &all(&[OLD])).await;
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let client = || open(&format!("zk://app:old@{}/acl-latency?{LONG_TIMEOUTS}", proxy.address()));
    let locks = [client(), client()];
    for lock in &locks {
        // Opens the session without reading an ACL.
        lock.inspect(&job()).await.unwrap();
    }
    proxy.delay(Toward::Client, LATENCY);
    // A new lock node takes three round trips, whatever its ACL.
    for (client, key, round_trips) in [(0, "a", 3), (1, "a", 1), (1, "b", 3), (0, "b", 1)] {
        let start = Instant::now();
        let guard = must_acquire(&locks[client], key).await;
        let took = start.elapsed();
        assert!(took < LATENCY * (round_trips + 1), "client {client} took {took:?} for `{key}`");
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_rotation_keeps_locks_and_watermarks() {
    let parent = Parent::create("/acl-documented", &all(&[OLD])).await;
    let set_recursively = async |users: &[User]| {
        parent.set_acl(&all(users)).await;
        for (path, _) in parent.descendants().await {
            parent.zk.set_acl(&path, &all(users), None).await.unwrap();
        }
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "old").unwrap();
    let path = file.path().display();
    let lock =
        open(&format!("zk://app@{}/acl-documented?password_file={path}", server().address()));
    lock.administer().raise_watermark(&job(), 0).await.unwrap();
    let guard = must_acquire(&lock, "held").await;

    set_recursively(&[OLD, NEW]).await;
    fs::write(&file, "new").unwrap();
    set_recursively(&[NEW]).await;

    let after = parent.client(NEW, "");
    guard.extend().await.unwrap();
    assert!(after.try_acquire("held").await.unwrap().is_none());
    assert_shared(&lock, &after).await;
    guard.release().await.unwrap();
    must_acquire(&after, "held").await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_admits_a_new_password_to_existing_nodes() {
    let parent = Parent::create("/acl-rotation", &all(&[OLD])).await;
    let before = parent.client(OLD, "ttl=6s");
    before.administer().raise_watermark(&job(), 1).await.unwrap();
    must_acquire(&before, "idle").await.release().await.unwrap();
    let guard = must_acquire(&before, KEY).await;

    parent.set_acl(&all(&[OLD, NEW])).await;
    let after = parent.client(NEW, "");
    // The key may still deny the new password, which a waiter outlasts.
    let waiter = tokio::spawn(after.acquire(waiting_request(KEY)));
    parent.assert_descendants(6, &all(&[OLD, NEW])).await;
    parent.set_acl(&all(&[NEW])).await;

    guard.extend().await.unwrap();
    assert!(!waiter.is_finished());
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    must_acquire(&after, "idle").await.release().await.unwrap();
    assert_eq!(after.administer().watermark(&job()).await.unwrap(), 1);
    after.administer().raise_watermark(&job(), 2).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_lived_client_admits_a_new_password_to_all_watermarks() {
    let parent = Parent::create("/acl-cron", &all(&[OLD])).await;
    parent.client(OLD, "").administer().raise_watermark(&job(), 1).await.unwrap();
    parent.set_acl(&all(&[OLD, NEW])).await;
    let during = parent.client(OLD, "");
    must_acquire(&during, KEY).await.release().await.unwrap();
    during.close(TIMEOUT).await;
    parent.assert_descendants(3, &all(&[OLD, NEW])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_password_costs_neither_a_lock_nor_a_key() {
    let parent = Parent::create("/acl-replaced", &all(&[OLD])).await;
    let before = parent.client(OLD, "");
    must_acquire(&before, "idle").await.release().await.unwrap();
    let guard = must_acquire(&before, KEY).await;
    parent.set_acl(&all(&[NEW])).await;

    let after = parent.client(NEW, "");
    let idle = after.try_acquire("idle").await.expect("an idle key is usable");
    idle.unwrap().release().await.unwrap();
    assert!(matches!(after.try_acquire(KEY).await, Err(Error::Unavailable(_))));
    let waiter = tokio::spawn(after.acquire(waiting_request(KEY)));
    guard.extend().await.unwrap();
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    parent.assert_descendants(2, &all(&[NEW])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_node_that_excludes_another_user_is_kept() {
    let parent = Parent::create("/acl-restricted", &all(&[OLD, BOB])).await;
    let restricted = all(&[OLD]);
    let options = CreateMode::Persistent.with_acls(Acls::new(&restricted));
    parent.zk.create("/acl-restricted/k", &[], &options).await.unwrap();
    let denied = parent.client(BOB, "prefix=").try_acquire(KEY).await;
    assert!(matches!(denied, Err(Error::Permission(_))), "{denied:?}");
    parent.assert_descendants(1, &restricted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_keeps_its_old_password_on_a_new_connection() {
    let parent = Parent::create("/acl-moved", &all(&[OLD])).await;
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "old").unwrap();
    let address = proxy.address();
    let path = file.path().display();
    let lock = open(&format!("zk://app@{address}/acl-moved?password_file={path}"));
    lock.administer().raise_watermark(&job(), 1).await.unwrap();
    let mut holder = holding(&lock, KEY).await;

    fs::write(&file, "new").unwrap();
    parent.set_acl(&all(&[NEW])).await;
    proxy.forget(Stale::Discard);
    assert_eq!(renew_all(std::slice::from_mut(&mut holder)).await, [true]);
    holder.release(Deadline::after(TIMEOUT)).await.expect("the holder can release");
    must_acquire(&lock, "other").await.release().await.unwrap();

    let after = parent.client(NEW, "");
    let readable = async {
        while after.administer().watermark(&job()).await.is_err() {
            lock.administer().watermark(&job()).await.unwrap();
        }
    };
    within(TIMEOUT, "the watermark admits the new password", readable).await;
    must_acquire(&after, KEY).await.release().await.unwrap();
}
