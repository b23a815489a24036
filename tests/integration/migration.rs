//! A migrating client beside clients of only one store, and with faults in only one store.

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit::migration::{Migration, Side};
use lockkit::{
    Capability, DistributedLock, Error, EventKind, JobOutcome, Key, LockExt, LossReason, Memory,
    Request, Which,
};
use lockkit_core::testing::{TestLock, core_on_clock_of};
use lockkit_core::{Acquire, Attempt, Core, Deadline, Settings, Stage};

/// The TTL in tests on simulated time.
const TTL: Duration = Duration::from_secs(3);
const LIMIT: Duration = Duration::from_secs(20);

type Client = Arc<dyn DistributedLock>;

/// A client of each store alone. It also keeps the store alive.
struct Stores {
    old: Memory,
    new: Memory,
}

impl Stores {
    fn new() -> Self {
        Self { old: Memory::new(), new: Memory::fair() }
    }

    fn migration(&self) -> Migration {
        self.faulty().0
    }

    fn faulty(&self) -> (Migration, [Arc<Faulty>; 2]) {
        faulty_migration([&self.old, &self.new].map(Memory::another_client))
    }
}

/// A migrating client on simulated time, and a client of each store alone. Neither store has a
/// queue.
struct Simulated {
    old: TestLock,
    new: TestLock,
    parts: [Arc<Faulty>; 2],
    migration: Migration,
    /// Replaces the core of `migration`, which uses real time.
    core: Core,
}

impl Simulated {
    fn new(settings: Settings) -> Self {
        let old = TestLock::new();
        let new = TestLock::with_settings(settings.clone());
        let (migration, parts) = faulty_migration([&old, &new].map(TestLock::another_client));
        let core = core_on_clock_of(old.core(), migration.core().capabilities().clone(), settings);
        Self { old, new, parts, migration, core }
    }

    fn acquire(&self, request: Request) -> Acquire {
        self.core.acquire(request, |claim| self.migration.contend(claim))
    }

    async fn assert_free(&self) {
        for store in [&self.old, &self.new] {
            assert!(store.inspect(&key()).await.unwrap().is_none(), "a claim remains");
        }
    }
}

fn faulty_migration(clients: [impl DistributedLock; 2]) -> (Migration, [Arc<Faulty>; 2]) {
    let parts = clients.map(|client| Faulty::new(Arc::new(client)));
    let [old, new] = parts.clone().map(|part| part as Client);
    (Migration::new(old, new, None).unwrap(), parts)
}

fn key() -> Key {
    Key::new("k").unwrap()
}

fn request() -> Request {
    Request::new("k").op_timeout(LIMIT).timeout(LIMIT)
}

async fn fence(lock: &dyn DistributedLock) -> u64 {
    lock.with(request(), async |guard| guard.fence().unwrap()).await.unwrap()
}

async fn wait_until_held(store: &TestLock) {
    let held = async {
        while store.inspect(&key()).await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LIMIT, held).await.unwrap();
}

#[tokio::test]
async fn it_excludes_the_clients_of_either_store() {
    let stores = Stores::new();
    let migration = stores.migration();
    for (store, other) in [(&stores.old, &stores.new), (&stores.new, &stores.old)] {
        let guard = migration.acquire(request()).await.unwrap();
        assert!(store.try_acquire("k").await.unwrap().is_none());
        guard.release().await.unwrap();

        let guard = store.acquire("k").await.unwrap();
        assert!(migration.try_acquire(request()).await.unwrap().is_none());
        assert_eq!(other.entries(), 0, "the failed try left a claim behind");
        assert_eq!(migration.inspect(&key()).await.unwrap().unwrap().token, Some(guard.token()));
        guard.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_in_either_store_loses_the_guard() {
    for index in 0..2 {
        let stores = Simulated::new(Settings::default());
        let store = [&stores.old, &stores.new][index];
        let guard = stores.acquire(request().ttl(TTL)).await.unwrap();
        assert!(store.force_release(&key(), Which::Whoever).await.unwrap());
        let lost = tokio::time::timeout(LIMIT, guard.lost()).await.unwrap();
        assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
        assert!(stores.core.close(LIMIT).await);
        stores.assert_free().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_either_store_ends_the_guard_at_its_deadline() {
    for (index, name) in ["the old store", "the new store"].into_iter().enumerate() {
        let stores = Simulated::new(Settings::default());
        let guard = stores.acquire(request().ttl(TTL)).await.unwrap();
        stores.parts[index].every(Op::Renew, Fault::Refuse);
        let rival = [&stores.old, &stores.new][index].acquire(request()).await.unwrap();
        let lost = guard.loss().expect("two holders");
        assert!(lost.to_string().contains(name), "{lost}");
        drop(rival);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_keeps_the_old_store_for_longer_than_a_ttl() {
    // Its polls alone would be too rare to renew the claim.
    let mut settings = Settings::default();
    settings.poll = (Duration::from_hours(1), Duration::from_hours(1));
    let stores = Simulated::new(settings);
    let blocker = stores.new.acquire("k").await.unwrap();
    let waiter = tokio::spawn(stores.acquire(request().ttl(TTL)));
    wait_until_held(&stores.old).await;
    let rival = stores.old.acquire(request().timeout(TTL * 2)).await;
    assert!(matches!(rival, Err(Error::NotAcquired(_))), "{rival:?}");
    drop(blocker);
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_waiter_that_loses_the_old_store_leaves_the_new_one() {
    let stores = Stores::new();
    let (migration, [_, new]) = stores.faulty();
    let holder = stores.new.acquire("k").await.unwrap();
    let waiter = tokio::spawn(migration.acquire(request().ttl(LIMIT * 3)));
    new.logged(|log| log.iter().any(|entry| entry.op == Op::Attempt(Stage::Wait))).await;
    assert!(stores.old.force_release(&key(), Which::Whoever).await.unwrap());
    // This stands for another migrating client, which needs the new store next.
    let rival = stores.old.acquire("k").await.unwrap();
    let left = new.logged(|log| log.iter().any(|entry| entry.op == Op::Release));
    tokio::time::timeout(LIMIT / 2, left).await.expect("the waiter still blocks the new store");
    drop((holder, rival));
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_holds_the_old_store_polls_out_of_turn() {
    // Neither store has a queue, so the client orders its waiters. The new one sends no notification
    // when a claim expires.
    let stores = Simulated::new(Settings::default());
    let [old, _] = &stores.parts;
    let _expiring = stores.new.acquire(request().ttl(TTL).renew(false)).await.unwrap();
    old.next(Op::Attempt(Stage::First), Fault::Delay(Duration::from_millis(100)));
    old.next(Op::Attempt(Stage::First), Fault::DelayAnswer(Duration::from_millis(200)));
    // The first joins the local queue first, but the second gets the old store. Its long TTL would
    // block the first until the timeout.
    let [first, second] = [0, 10].map(|delay| {
        let acquire = stores.acquire(request().ttl(LIMIT * 3));
        async move {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            acquire.await?.release().await
        }
    });
    let (first, second) = tokio::join!(first, second);
    first.unwrap();
    second.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_new_store_does_not_block_the_clients_of_the_old_one() {
    let stores = Simulated::new(Settings::default());
    let [_, new] = &stores.parts;
    new.all(&Fault::Refuse);
    let waiter = tokio::spawn(stores.acquire(request().ttl(LIMIT * 3).wait_forever()));
    wait_until_held(&stores.old).await;
    stores.old.acquire(request()).await.unwrap().release().await.unwrap();
    new.all(&Fault::None);
    waiter.await.unwrap().unwrap().release().await.unwrap();
    stores.assert_free().await;
}

#[tokio::test]
async fn tokens_increase_through_cut_over_and_rollback() {
    let [old, new] = ["memory:phases-old", "memory:phases-new"];
    let url = lockkit::migration::url::join(old, new);
    let client = lockkit::connect(&url).await.unwrap();
    let operator = Migration::open(&url).unwrap();
    let alone = |url: &str, offset| lockkit::open(&format!("{url}?fence_offset={offset}")).unwrap();
    let mut tokens = Vec::new();
    let mut source = operator.check().await.unwrap().unwrap();
    for (side, url) in [(Side::Old, old), (Side::New, new), (Side::Old, old), (Side::New, new)] {
        if source.store != side {
            let switch = || async {
                if side == Side::New {
                    operator.cut_over().await
                } else {
                    operator.roll_back().await
                }
            };
            source = switch().await.unwrap().unwrap();
            assert_eq!(switch().await.unwrap(), Some(source), "repeating it changed the offset");
        }
        assert_eq!(source.store, side);
        for lock in [&client, &alone(url, source.offset), &client] {
            tokens.push(fence(&**lock).await);
        }
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[tokio::test]
async fn every_report_of_a_token_has_the_offset_of_the_cut_over() {
    let stores = Stores::new();
    let offset = stores.migration().cut_over().await.unwrap().unwrap().offset.get();
    let migration = stores.migration();
    let guard = migration.acquire("k").await.unwrap();
    let stored = stores.new.inspect(&key()).await.unwrap().unwrap().fence.unwrap();

    let resumed = stores.migration().resume(&guard.detach().await.unwrap()).await.unwrap();
    let refused = migration.acquire(Request::new("k").timeout(TTL / 10)).await;
    let Err(Error::NotAcquired(refusal)) = refused else { panic!("not busy: {refused:?}") };
    let inspected = migration.inspect(&key()).await.unwrap().unwrap();

    let expected = Some(stored + offset);
    assert_eq!([guard.fence(), resumed.fence(), inspected.fence], [expected; 3]);
    // The old store refuses the attempt, and its tokens no longer count.
    assert_eq!(refusal.holder.and_then(|holder| holder.fence), None);
}

#[tokio::test]
async fn a_store_that_lost_the_record_gets_it_back() {
    let stores = Stores::new();
    let offset = stores.migration().cut_over().await.unwrap().unwrap().offset.get();
    let restarted = Stores { old: Memory::new(), new: stores.new };
    assert!(fence(&restarted.migration()).await > offset);
    let restarted = Stores { old: restarted.old, new: Memory::new() };
    assert!(fence(&restarted.migration()).await > offset);
}

#[tokio::test]
async fn an_offset_without_a_record_is_an_error_until_it_is_recorded_again() {
    let offset = 500_000_000_000_000;
    let url = format!("migrate:memory:unrecorded-old|memory:unrecorded-new?fence_offset={offset}");
    let migration = Migration::open(&url).unwrap();
    for error in
        [lockkit::connect(&url).await.unwrap_err(), migration.acquire("k").await.unwrap_err()]
    {
        assert!(
            matches!(error, Error::Configuration(_)) && error.to_string().contains("--cut-over")
        );
    }
    assert_eq!(migration.cut_over().await.unwrap().unwrap().offset.get(), offset);
    assert!(fence(&migration).await > offset);
}

#[tokio::test]
async fn migrations_with_different_ids_cut_over_separately() {
    let open =
        |id| Migration::open(&format!("migrate:memory:ids-old|memory:ids-new?migration_id={id}"));
    let orders = open("orders").unwrap();
    let billing = open("billing").unwrap();
    orders.cut_over().await.unwrap();
    assert_eq!(billing.check().await.unwrap().unwrap().store, Side::Old);
    assert_eq!(open("orders").unwrap().check().await.unwrap().unwrap().store, Side::New);
}

#[tokio::test]
async fn another_applications_record_is_not_adopted() {
    let open = |old, new| Migration::open(&format!("migrate:memory:{old}|memory:{new}")).unwrap();
    let first = open("apps-a", "apps-b");
    first.cut_over().await.unwrap();

    let same_new_store = open("apps-c", "apps-b");
    assert_eq!(same_new_store.check().await.unwrap().unwrap().store, Side::Old);
    assert_eq!(fence(&same_new_store).await, 2, "the token is not the old store's");

    let same_old_store = open("apps-a", "apps-d");
    for _ in 0..2 {
        let error = same_old_store.check().await.unwrap_err().to_string();
        assert!(error.contains("migration_id"), "{error}");
    }
}

#[cfg(all(feature = "redis", feature = "etcd"))]
#[test]
fn the_credentials_provider_skips_a_store_with_its_own_password() {
    for (url, expected) in [
        ("migrate:redis://user@a|etcd://b", [true, true]),
        ("migrate:redis://a|etcd://user:pw@b", [true, false]),
        ("migrate:redis://a?use_credentials_provider=false|etcd://b", [false, true]),
        ("migrate:redis://:pw@a?use_credentials_provider=true|etcd://b", [true, true]),
    ] {
        let migration = Migration::open(url).unwrap();
        let provider = || async { Ok(lockkit::Credentials::from_password("token")) };
        migration.core().set_credentials_provider(provider);
        let uses = |side| migration.store(side).core().has_credentials_provider();
        assert_eq!([Side::Old, Side::New].map(uses), expected, "{url}");
    }
}

#[tokio::test]
async fn a_holder_from_before_the_cut_over_can_be_released_by_its_token() {
    let stores = Stores::new();
    let migration = stores.migration();
    let guard = migration.acquire("k").await.unwrap();
    migration.cut_over().await.unwrap();
    assert!(migration.force_release(&key(), Which::Fence(guard.fence().unwrap())).await.unwrap());
    assert_eq!(stores.old.entries() + stores.new.entries(), 0);
}

#[tokio::test]
async fn the_check_rejects_two_urls_for_the_same_locks() {
    let migration = Migration::open("migrate:memory:same|memory:same?ttl=10s").unwrap();
    let error = migration.check().await.unwrap_err().to_string();
    assert!(error.contains("the same locks"), "{error}");
}

#[tokio::test]
async fn capabilities_and_warnings_come_from_both_stores() {
    let fair = |url| lockkit::open(url).unwrap().core().capabilities().has(Capability::Fair);
    assert!(fair("migrate:memory:a?fair=true|memory:b?fair=true"));
    assert!(
        !fair("migrate:memory:a|memory:b?fair=true")
            && !fair("migrate:memory:a?fair=true|memory:b")
    );

    let migration = Migration::open("migrate:memory:a?timeout=1M|memory:b").unwrap();
    let mut events = migration.core().events();
    migration.store(Side::New).core().warn("later");
    let event = events.recv().await.unwrap();
    assert!(
        matches!(event.kind, EventKind::Warning { message } if &*message == "the new store: later")
    );
    assert!(migration.core().warnings()[0].starts_with("the old store: in `timeout`"));
}

#[test]
fn errors_name_the_store_and_omit_passwords() {
    for (url, expected) in [
        ("migrate:redis://:s3cret@h?nope=1|memory:", "the old store: "),
        ("migrate:memory:|redis://:s3cret@h?ttl=x", "the new store: "),
        ("memory:?migrate_from=redis://:s3cret@h", "migrate:OLD_URL|NEW_URL"),
        ("memory:?migration_id=a", "the new URL of a migration"),
    ] {
        let error = lockkit::open(url).unwrap_err();
        let text = format!("{error} {error:#?}");
        assert!(text.contains(expected) && !text.contains("s3cret"), "{text}");
    }
}

#[cfg(feature = "config")]
#[test]
fn the_configuration_file_and_the_environment_select_a_migration() {
    let url = |value: Option<&str>| {
        let text = "[lock.stock]\nurl = \"memory:new\"\nmigrate_from = \"memory:old\"";
        let variable = value.map(|value| ("LOCKKIT_LOCK_STOCK_MIGRATE_FROM".into(), value.into()));
        let config = lockkit::config::Config::parse(text, variable)?;
        config.check()?;
        Ok::<_, Error>(config.lock("stock")?.url().to_owned())
    };
    assert_eq!(url(None).unwrap(), "migrate:memory:old|memory:new");
    assert_eq!(url(Some("memory:other\n")).unwrap(), "migrate:memory:other|memory:new");
    assert_eq!(url(Some("none")).unwrap(), "memory:new");
    assert!(url(Some("")).unwrap_err().to_string().contains("is empty"));
}

async fn runs_job(lock: &dyn DistributedLock, key: &str) -> bool {
    let day = Duration::from_hours(24);
    lock.once_per(key, day, |_| async { Ok::<_, Error>(()) }).await.unwrap() == JobOutcome::Ran(())
}

#[tokio::test]
async fn a_job_is_done_in_every_phase_wherever_it_ran() {
    let stores = Stores::new();
    let migration = stores.migration();
    assert!(runs_job(&stores.old, "before").await && runs_job(&migration, "during").await);
    assert!(runs_job(&stores.old, "idle during the migration").await);
    assert!(!runs_job(&migration, "before").await && !runs_job(&stores.old, "during").await);

    migration.cut_over().await.unwrap();
    for key in ["before", "during", "idle during the migration"] {
        assert!(!runs_job(&stores.new, key).await, "{key}");
    }

    assert!(runs_job(&stores.new, "after").await && !runs_job(&migration, "after").await);
    migration.roll_back().await.unwrap();
    assert!(!runs_job(&stores.old, "after").await);
}

/// The old URL may be that of another deployment, whose jobs must still run.
#[tokio::test]
async fn a_refused_rollback_copies_no_job_records() {
    let stores = Stores::new();
    assert!(runs_job(&stores.new, "k").await);
    let error = stores.migration().roll_back().await.unwrap_err();
    assert!(error.to_string().contains("no cut-over record"), "{error}");
    assert!(runs_job(&stores.old, "k").await);
}

#[tokio::test]
async fn a_ticket_is_refused_unspent_in_another_phase() {
    let stores = Stores::new();
    let migration = stores.migration();
    let ticket = migration.acquire("k").await.unwrap().detach().await.unwrap();
    assert!(matches!(stores.new.resume(&ticket).await, Err(Error::Configuration(_))));
    migration.resume(&ticket).await.unwrap().release().await.unwrap();
    assert!(stores.old.inspect(&key()).await.unwrap().is_none());
    assert!(stores.new.inspect(&key()).await.unwrap().is_none());
}

#[tokio::test]
async fn all_orders_a_migration_like_its_old_store() {
    let [a, b] = ["a", "b"].map(|name| {
        let old = Memory::new();
        old.core().set_name(name);
        Migration::new(Arc::new(old), Arc::new(Memory::new()), None).unwrap()
    });
    let both = lockkit::all([b.shared("k"), a.acquire("k")]).await.unwrap();
    assert_eq!(both.iter().next().unwrap().mode(), lockkit::Mode::Exclusive);
    a.core().set_name("orders");
    assert_eq!([a.core().name(), b.core().name()], ["orders", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_late_attempt_of_a_withdrawn_claim_does_not_make_the_key_busy() {
    let simulated = Simulated::new(Settings::default());
    let [old, new] = &simulated.parts;
    let mut claims = Vec::new();
    drop(simulated.core.acquire(request(), |claim| {
        claims.push(claim.clone());
        simulated.migration.contend(claim)
    }));
    let claim = claims.remove(0);
    let mut contender = simulated.migration.contend(claim.clone());
    new.set_late_effects(LIMIT);
    for stage in [Stage::First, Stage::Wait] {
        new.next(Op::Attempt(stage), Fault::Refuse);
        contender.attempt(stage, Deadline::after(LIMIT)).await.unwrap_err();
    }

    // The next attempt withdraws the claim, and a copy of the first one then stores it again.
    old.next(Op::Attempt(Stage::Wait), Fault::Delay(TTL));
    let late_copy = async {
        tokio::time::sleep(TTL / 2).await;
        simulated.assert_free().await;
        simulated.old.contend(claim).attempt(Stage::First, Deadline::after(LIMIT)).await.unwrap();
    };
    let (result, ()) =
        tokio::join!(contender.attempt(Stage::Wait, Deadline::after(LIMIT)), late_copy);
    assert!(result.expect_err("the claim took itself for another holder").is_retryable());
    let retry = contender.attempt(Stage::Wait, Deadline::after(LIMIT)).await;
    assert!(matches!(retry, Ok(Attempt::Granted { .. })), "{retry:?}");
}
