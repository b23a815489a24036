//! The SQLite `Contender`, called directly without the engine.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use crate::common::*;
use conformance_tests::Limit::Strict;
use conformance_tests::{eventually, is_on_time};
use lockkit_core::{
    Attempt, BootInstant, Deadline, DistributedLock, Error, Key, Mode, Released, Renewal, Stage,
    Which,
};
use sqlx::{Connection, Executor, Row, SqliteConnection};

/// How long a test waits for an event.
const LIMIT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn two_clients_exclude_each_other() {
    let file = TempDb::new();
    let one = file.lock();
    let two = file.lock();
    let mut holder = contend(&one, "k", Mode::Exclusive, 30_000);
    let mut rival = contend(&two, "k", Mode::Exclusive, 30_000);
    let (first, lease) = try_once(&mut holder).await.unwrap();
    assert_eq!(lease.ttl, Duration::from_secs(30));
    assert!(try_once(&mut rival).await.is_none());
    assert!(try_once(&mut contend(&two, "K", Mode::Exclusive, 30_000)).await.is_some());
    assert!(try_once(&mut contend(&two, "k ", Mode::Exclusive, 30_000)).await.is_some());
    assert_eq!(holder.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::Freed);
    assert_eq!(holder.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::NotFound);
    let (second, _) = try_once(&mut rival).await.unwrap();
    assert!(second > first);
    assert_eq!(holder.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::NotFound);
    assert!(matches!(
        rival.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Renewal::Extended(_)
    ));
}

#[tokio::test]
async fn attempts_on_a_busy_key_write_nothing() {
    let file = TempDb::new();
    let one = file.lock();
    let two = file.lock();
    let mut holder = contend(&one, "k", Mode::Exclusive, 30_000);
    try_once(&mut holder).await.unwrap();
    let mut observer = file.raw().await;
    let mut version = async || {
        let version = sqlx::query_scalar("PRAGMA data_version").fetch_one(&mut observer).await;
        version.map(|version: i64| version).unwrap()
    };
    two.ping().await.unwrap();
    let before = version().await;
    let mut waiter = contend(&two, "k", Mode::Exclusive, 30_000);
    for stage in [Stage::Try, Stage::First, Stage::Wait] {
        assert!(matches!(
            waiter.attempt(stage, Deadline::after(OP_TIMEOUT)).await.unwrap(),
            Attempt::Busy { .. }
        ));
    }
    // Block all writes: releasing a claim that was never granted must not need one.
    let mut blocker = file.raw().await;
    blocker.execute("BEGIN IMMEDIATE").await.unwrap();
    assert_eq!(
        waiter.release(Deadline::after(Duration::from_millis(50))).await.unwrap(),
        Released::NotFound
    );
    assert_eq!(version().await, before, "the waiter committed a write");
}

#[tokio::test]
async fn a_busy_response_describes_the_holder() {
    let file = TempDb::new();
    let one = file.lock();
    let two = file.lock();
    let mut own_claim = claim("k", Mode::Exclusive, Duration::from_secs(30));
    own_claim.label = Some("checkout-7".into());
    let token = own_claim.token;
    let mut holder = one.contend(own_claim);
    let (fence, _) = try_once(&mut holder).await.unwrap();
    let response = contend(&two, "k", Mode::Exclusive, 1000)
        .attempt(Stage::Try, Deadline::after(OP_TIMEOUT))
        .await;
    let Attempt::Busy { holder: Some(reported), free_in: Some(free_in), .. } = response.unwrap()
    else {
        panic!("expected `Busy` with the holder and its remaining lease")
    };
    assert_eq!((reported.fence, reported.token), (Some(fence), Some(token)));
    assert_eq!(reported.label.as_deref(), Some("checkout-7"));
    assert!(reported.held_for.unwrap() < Duration::from_secs(5));
    assert!(free_in <= Duration::from_secs(30) && free_in > Duration::from_secs(25));
    let inspected = two.inspect(&Key::new("k").unwrap()).await.unwrap().unwrap();
    assert_eq!((inspected.fence, inspected.holders), (Some(fence), 1));
    assert_eq!(two.inspect(&Key::new("other").unwrap()).await.unwrap(), None);
}

#[tokio::test]
async fn one_of_ten_reclaims_an_expired_claim() {
    let file = TempDb::new();
    let mut expired = contend(&file.lock(), "k", Mode::Exclusive, 100);
    let (old, lease) = try_once(&mut expired).await.unwrap();
    let clients: Vec<_> = (0..10).map(|_| file.lock()).collect();
    for client in &clients {
        client.ping().await.unwrap();
    }
    eventually(Strict(LIMIT), "the lease expires", || BootInstant::now() > lease.sent + lease.ttl)
        .await;
    let attempts = clients.into_iter().map(|client| {
        tokio::spawn(async move {
            let mut contender = contend(&client, "k", Mode::Exclusive, 30_000);
            try_once(&mut contender).await
        })
    });
    let mut granted = Vec::new();
    for attempt in attempts.collect::<Vec<_>>() {
        granted.extend(attempt.await.unwrap());
    }
    assert_eq!(granted.len(), 1);
    assert!(granted[0].0 > old);
    assert_eq!(file.rows().await.len(), 1, "the grant should delete the expired row");
    assert!(matches!(expired.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(), Renewal::Gone));
}

/// Simulates a holder that was paused between reading the clock and sending its renewal.
#[tokio::test]
async fn a_renewal_with_a_stale_timestamp_does_not_revive_a_claim() {
    let file = TempDb::new();
    let lock = file.lock();
    let own_claim = claim("k", Mode::Exclusive, Duration::from_millis(100));
    let token = own_claim.token;
    let mut paused = lock.contend(own_claim);
    let (_, lease) = try_once(&mut paused).await.unwrap();
    let stamp = i64::try_from(lease.sent.as_nanos()).unwrap();
    eventually(Strict(LIMIT), "the lease expires", || BootInstant::now() > lease.sent + lease.ttl)
        .await;
    let mut successor = contend(&file.lock(), "k", Mode::Exclusive, 30_000);
    assert!(try_once(&mut successor).await.is_some());
    let mut raw = file.raw().await;
    let boot: Vec<u8> = sqlx::query_scalar("SELECT boot FROM lockkit_claims WHERE mode = 0")
        .fetch_one(&mut raw)
        .await
        .unwrap();
    let result = sqlx::query(statement(RENEW))
        .bind(&b"k"[..])
        .bind(&token.as_bytes()[..])
        .bind(boot)
        .bind(stamp + 1)
        .bind(stamp + 60_000_000_000)
        .execute(&mut raw)
        .await
        .unwrap();
    assert_eq!(result.rows_affected(), 0);
    assert_eq!(file.rows().await.len(), 1);
}

/// Within a nanosecond of expiry, exactly one of the holder's renewal and a rival's attempt
/// succeeds.
#[tokio::test]
async fn holders_do_not_overlap_at_expiry() {
    let mut db = SqliteConnection::connect("sqlite::memory:").await.unwrap();
    db.execute(sqlx::AssertSqlSafe(
        lockkit_sql::sqlite_schema(lockkit_sql::Strategy::Table, None).unwrap(),
    ))
    .await
    .unwrap();
    let boot = [7_u8; 16];
    let mut random = 1_u64;
    let mut next = |below: u64| {
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        i64::try_from((random >> 33) % below).unwrap()
    };
    let mut holder = 0_u64;
    let mut expires = 0_i64;
    let mut fence = 0_i64;
    for rival in 1..10_000_u64 {
        let now = expires + next(3) - 1;
        let ttl = 1 + next(3);
        let renewed = async |db: &mut SqliteConnection| {
            let result = sqlx::query(statement(RENEW))
                .bind(&b"k"[..])
                .bind(&holder.to_be_bytes()[..])
                .bind(&boot[..])
                .bind(now)
                .bind(now + ttl)
                .execute(db)
                .await;
            result.unwrap().rows_affected() == 1
        };
        let renewed_first = next(2) == 0;
        let before = renewed_first && renewed(&mut db).await;
        let result = sqlx::query(statement(ACQUIRE))
            .bind(&b"k"[..])
            .bind(&rival.to_be_bytes()[..])
            .bind(0_i64)
            .bind(None::<&str>)
            .bind(&boot[..])
            .bind(now)
            .bind(now + ttl)
            .bind(0_i64)
            .execute(&mut db)
            .await
            .unwrap();
        let granted = result.rows_affected() == 1;
        let holds = before || (!renewed_first && renewed(&mut db).await);
        assert!(granted != holds, "at {now}, expiry {expires}: granted {granted}, held {holds}");
        if granted {
            assert!(result.last_insert_rowid() > fence);
            fence = result.last_insert_rowid();
            holder = rival;
            expires = now + ttl;
        } else {
            expires = expires.max(now + ttl);
        }
    }
}

#[tokio::test]
async fn a_reboot_frees_all_keys() {
    let file = TempDb::new();
    let lock = file.lock();
    let mut before = contend(&lock, "k", Mode::Exclusive, 3_600_000);
    let (old, _) = try_once(&mut before).await.unwrap();
    file.raw().await.execute("UPDATE lockkit_claims SET boot = x'00'").await.unwrap();
    assert!(matches!(before.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(), Renewal::Gone));
    // The first client after the simulated reboot writes a new boot marker.
    let mut after = contend(&file.lock(), "k", Mode::Exclusive, 1000);
    let (new, _) = try_once(&mut after).await.unwrap();
    assert!(new > old + (1 << 26), "should skip tokens that a power failure may have lost");
}

/// Returns a client that sends each acquire statement on the first poll. The fencing counter is
/// ahead of the clock, so the client never has to read it first.
async fn warm_lock(file: &TempDb) -> lockkit_sql::SqliteLock {
    let lock = file.lock();
    lock.ping().await.unwrap();
    let advance = sqlx::query("UPDATE sqlite_sequence SET seq = 1 << 60");
    advance.execute(&mut file.raw().await).await.unwrap();
    let mut contender = contend(&lock, "warm", Mode::Exclusive, 30_000);
    try_once(&mut contender).await.unwrap();
    contender.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
    lock
}

/// Sends an attempt and drops its future, which leaves the outcome unknown.
async fn dropped_attempt(contender: &mut Box<dyn lockkit_core::Contender>) {
    let mut attempt = pin!(contender.attempt(Stage::Try, Deadline::after(OP_TIMEOUT)));
    let mut context = Context::from_waker(Waker::noop());
    // Discard the response in the rare case that it is already available.
    let _ = attempt.as_mut().poll(&mut context);
}

#[tokio::test]
async fn retrying_an_in_doubt_attempt_is_idempotent() {
    for mode in [Mode::Exclusive, Mode::Shared, permit(1)] {
        let file = TempDb::new();
        let lock = warm_lock(&file).await;
        let mut contender = contend(&lock, "k", mode, 30_000);
        dropped_attempt(&mut contender).await;
        eventually(Strict(LIMIT), "the row is inserted", async || file.rows().await.len() == 1)
            .await;
        let (fence, lease) =
            try_once(&mut contender).await.expect("the retry should recognize its own claim");
        let mut raw = file.raw().await;
        let row = sqlx::query("SELECT id, expires FROM lockkit_claims WHERE key = x'6b'")
            .fetch_all(&mut raw)
            .await
            .unwrap();
        assert_eq!(row.len(), 1);
        assert_eq!(row[0].get::<i64, _>(0), i64::try_from(fence).unwrap());
        let end = i64::try_from((lease.sent + lease.ttl).as_nanos()).unwrap();
        assert_eq!(row[0].get::<i64, _>(1), end, "the retry should restart the lease");
        // Repeating a successful attempt does not create a second claim either.
        assert_eq!(try_once(&mut contender).await.unwrap().0, fence);
        assert_eq!(file.rows().await.len(), 1);
    }
}

#[tokio::test]
async fn a_release_after_a_dropped_attempt_leaves_nothing() {
    let file = TempDb::new();
    let lock = warm_lock(&file).await;
    for _ in 0..200 {
        let mut contender = contend(&lock, "k", Mode::Exclusive, 30_000);
        dropped_attempt(&mut contender).await;
        assert_eq!(contender.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::Freed);
    }
    assert_eq!(file.rows().await, []);
}

#[tokio::test]
async fn a_release_without_an_attempt_does_not_create_the_file() {
    let file = TempDb::new();
    let mut contender = contend(&file.lock(), "k", Mode::Exclusive, 30_000);
    assert_eq!(contender.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::NotFound);
    assert!(!file.path.exists());
}

#[tokio::test]
async fn linger_frees_the_key_after_the_given_time() {
    let file = TempDb::new();
    let lock = file.lock();
    let mut contender = contend(&lock, "k", Mode::Exclusive, 30_000);
    try_once(&mut contender).await.unwrap();
    let before = BootInstant::now();
    let remaining = Duration::from_millis(300);
    assert_eq!(
        contender.linger(remaining, Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Some(Released::Freed)
    );
    let latest = BootInstant::now() + remaining;
    let end: i64 = sqlx::query_scalar("SELECT expires FROM lockkit_claims WHERE key = x'6b'")
        .fetch_one(&mut file.raw().await)
        .await
        .unwrap();
    assert!(BootInstant::from_nanos(u64::try_from(end).unwrap()) <= latest, "lingers too long");
    let rival_lock = file.lock();
    eventually(Strict(LIMIT), "a rival acquires", async || {
        try_once(&mut contend(&rival_lock, "k", Mode::Exclusive, 30_000)).await.is_some()
    })
    .await;
    let took = BootInstant::now().since(before);
    assert!(took >= remaining && is_on_time(took, remaining + Duration::from_secs(3)), "{took:?}");
    assert_eq!(
        contender.linger(remaining, Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Some(Released::NotFound)
    );
}

#[tokio::test]
async fn force_release_removes_only_the_selected_holder() {
    let file = TempDb::new();
    let one = file.lock();
    let two = file.lock();
    let key = Key::new("k").unwrap();
    let own_claim = claim("k", Mode::Exclusive, Duration::from_secs(30));
    let token = own_claim.token;
    let mut holder = one.contend(own_claim);
    let (fence, _) = try_once(&mut holder).await.unwrap();
    for wrong in
        [Which::Fence(fence - 1), Which::Fence(u64::MAX), Which::Token(lockkit_core::Token::new())]
    {
        assert!(!two.force_release(&key, wrong).await.unwrap());
    }
    assert!(!two.force_release(&Key::new("k ").unwrap(), Which::Whoever).await.unwrap());
    assert!(matches!(
        holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Renewal::Extended(_)
    ));
    for selector in [Which::Fence(fence), Which::Token(token), Which::Whoever] {
        let mut victim = one.contend(claim("v", Mode::Exclusive, Duration::from_secs(30)));
        let key = if selector == Which::Whoever {
            try_once(&mut victim).await.unwrap();
            Key::new("v").unwrap()
        } else {
            key.clone()
        };
        if matches!(selector, Which::Token(_)) {
            continue;
        }
        assert!(two.force_release(&key, selector).await.unwrap());
        assert!(!two.force_release(&key, selector).await.unwrap());
    }
    assert!(matches!(holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(), Renewal::Gone));
    let again = claim("k", Mode::Exclusive, Duration::from_secs(30));
    let token = again.token;
    try_once(&mut one.contend(again)).await.unwrap();
    assert!(!two.force_release(&key, Which::Fence(fence)).await.unwrap(), "released the successor");
    assert!(two.force_release(&key, Which::Token(token)).await.unwrap());
}

#[tokio::test]
async fn a_waiting_writer_blocks_new_readers_for_two_seconds() {
    let file = TempDb::new();
    let one = file.lock();
    let two = file.lock();
    let three = file.lock();
    let mut reader = contend(&one, "k", Mode::Shared, 30_000);
    try_once(&mut reader).await.unwrap();
    try_once(&mut contend(&two, "k", Mode::Shared, 30_000)).await.expect("readers should share");

    let mut writer = contend(&two, "k", Mode::Exclusive, 30_000);
    assert!(try_once(&mut writer).await.is_none());
    let intents = async || file.rows().await.iter().filter(|(mode, _)| *mode == -2).count();
    assert_eq!(intents().await, 0, "a single attempt left a writer-intent marker");
    for stage in [Stage::First, Stage::Wait, Stage::Wait] {
        let response = writer.attempt(stage, Deadline::after(OP_TIMEOUT)).await.unwrap();
        assert!(matches!(response, Attempt::Busy { .. }));
        assert_eq!(intents().await, 1);
    }
    let end: i64 = sqlx::query_scalar("SELECT expires FROM lockkit_claims WHERE mode = -2")
        .fetch_one(&mut file.raw().await)
        .await
        .unwrap();
    let end = BootInstant::from_nanos(u64::try_from(end).unwrap());
    assert!(end < BootInstant::now() + Duration::from_secs(2));
    assert!(try_once(&mut contend(&three, "k", Mode::Shared, 30_000)).await.is_none());

    eventually(Strict(LIMIT), "the intent marker expires", async || {
        try_once(&mut contend(&three, "k", Mode::Shared, 30_000)).await.is_some()
    })
    .await;
    let now = BootInstant::now();
    let late = now.since(end);
    assert!(now >= end && is_on_time(late, Duration::from_millis(1500)), "{late:?}");

    assert!(matches!(
        writer.attempt(Stage::Wait, Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Attempt::Busy { .. }
    ));
    assert_eq!(intents().await, 1);
    assert_eq!(
        writer.release(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Released::NotFound,
        "a marker counted as a claim"
    );
    assert_eq!(intents().await, 0);
}

#[tokio::test]
async fn permits_are_limited_and_incompatible_modes_rejected() {
    let file = TempDb::new();
    let one = file.lock();
    let two = file.lock();
    let mut held: Vec<_> = (0..3).map(|_| contend(&one, "k", permit(3), 30_000)).collect();
    for contender in &mut held {
        try_once(contender).await.unwrap();
    }
    let mut fourth = contend(&two, "k", permit(3), 30_000);
    assert!(try_once(&mut fourth).await.is_none());
    for other in [permit(4), Mode::Exclusive, Mode::Shared] {
        let mut contender = contend(&two, "k", other, 30_000);
        for stage in [Stage::Try, Stage::First, Stage::Wait] {
            let error = contender.attempt(stage, Deadline::after(OP_TIMEOUT)).await.unwrap_err();
            assert!(matches!(error, Error::Configuration(_)), "{error}");
            let text = error.to_string();
            assert!(text.contains("permit of 3") && text.contains(&other.to_string()), "{text}");
        }
    }
    held[0].release(Deadline::after(OP_TIMEOUT)).await.unwrap();
    try_once(&mut fourth).await.unwrap();
    assert_eq!(file.rows().await.len(), 3);
}

#[tokio::test]
async fn expired_claims_of_unused_keys_are_swept() {
    let file = TempDb::new();
    let lock = file.lock();
    let mut leases = Vec::new();
    for n in 0..20 {
        leases.extend(try_once(&mut contend(&lock, &format!("{n}"), Mode::Exclusive, 100)).await);
    }
    eventually(Strict(LIMIT), "the leases expire", || {
        leases.iter().all(|(_, l)| BootInstant::now() > l.sent + l.ttl)
    })
    .await;
    // A client's first release triggers a sweep.
    let mut other = contend(&lock, "other", Mode::Exclusive, 1000);
    try_once(&mut other).await.unwrap();
    other.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
    assert_eq!(file.rows().await, []);
}

#[tokio::test]
async fn deleting_rows_ends_the_lock_and_frees_the_key() {
    let file = TempDb::new();
    let lock = file.lock();
    let mut holder = contend(&lock, "k", Mode::Exclusive, 30_000);
    let (first, _) = try_once(&mut holder).await.unwrap();
    file.raw().await.execute("DELETE FROM lockkit_claims").await.unwrap();
    assert!(matches!(holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(), Renewal::Gone));
    let (second, _) = try_once(&mut contend(&lock, "k", Mode::Exclusive, 1000)).await.unwrap();
    assert!(second > first);
}

#[tokio::test]
async fn a_dropped_table_is_recreated() {
    let file = TempDb::new();
    let lock = file.lock();
    let mut holder = contend(&lock, "k", Mode::Exclusive, 30_000);
    let (first, _) = try_once(&mut holder).await.unwrap();
    holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap();
    file.raw().await.execute("DROP TABLE lockkit_claims").await.unwrap();
    assert!(matches!(holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(), Renewal::Gone));
    let (second, _) = try_once(&mut contend(&lock, "k", Mode::Exclusive, 1000)).await.unwrap();
    assert!(second > first, "{second} after {first}");
}

#[tokio::test]
async fn deleting_the_file_ends_its_locks() {
    let file = TempDb::new();
    let one = file.lock();
    let two = file.lock();
    let mut holder = contend(&one, "k", Mode::Exclusive, 30_000);
    let mut waiter = contend(&two, "k", Mode::Exclusive, 30_000);
    let (first, _) = try_once(&mut holder).await.unwrap();
    assert!(matches!(
        waiter.attempt(Stage::First, Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Attempt::Busy { .. }
    ));
    holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap();
    file.delete();
    assert!(matches!(holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(), Renewal::Gone));
    // Both clients have connections to the old file.
    let Attempt::Granted { fence, .. } =
        waiter.attempt(Stage::Wait, Deadline::after(OP_TIMEOUT)).await.unwrap()
    else {
        panic!("the key should be free in the new file")
    };
    assert!(fence.unwrap() > first, "the fencing token did not increase");
    assert!(try_once(&mut contend(&one, "k", Mode::Exclusive, 1000)).await.is_none());
    assert_eq!(holder.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::NotFound);
    assert!(matches!(
        waiter.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Renewal::Extended(_)
    ));
}
