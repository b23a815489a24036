//! Resuming a detached claim, which edits the stored claim in place.

use std::time::Duration;

use lockkit_core::{
    Contender, Deadline, DistributedLock, Key, Mode, Released, Renewal, Resumption, Settings,
    Token, Which,
};
use lockkit_sql::{SqliteLock, SqliteOptions, Strategy};

use crate::common::{OP_TIMEOUT, TempDb, claim, permit, try_once};

const TTL: Duration = Duration::from_secs(120);

fn contend(
    lock: &dyn DistributedLock,
    key: &Key,
    mode: Mode,
    label: &str,
) -> (Box<dyn Contender>, Token) {
    let mut claim = claim(key.as_str(), mode, TTL);
    claim.label = (!label.is_empty()).then(|| label.into());
    let token = claim.token;
    (lock.contend(claim), token)
}

/// Returns the fencing token, or `None` if the claim is gone.
async fn resume(contender: &mut Box<dyn Contender>, from: Token) -> Option<u64> {
    match contender.resume(&[from], Deadline::after(OP_TIMEOUT)).await.unwrap() {
        Resumption::Resumed { fence, .. } => Some(fence.unwrap()),
        Resumption::Gone => None,
    }
}

/// Resumes each of `count` claims with a label of another length, and checks all of them.
async fn assert_only_the_resumed_claim_changes(
    lock: &dyn DistributedLock,
    mode: Mode,
    count: usize,
) {
    let key = Key::new(mode.to_string()).unwrap();
    let labels = [("old label", "a longer; new label"), ("old", ""), ("", "é")];
    let mut detached = Vec::new();
    for (label, new_label) in labels.into_iter().take(count) {
        let (mut contender, token) = contend(lock, &key, mode, label);
        let (fence, _) = try_once(&mut contender).await.unwrap();
        detached.push((contender, token, fence, new_label));
    }
    let mut resumed = Vec::new();
    for (mut old, from, fence, label) in detached {
        let (mut new, token) = contend(lock, &key, mode, label);
        assert_eq!(resume(&mut new, from).await, Some(fence));
        assert_eq!(resume(&mut new, from).await, Some(fence), "a retry");
        assert_eq!(resume(&mut contend(lock, &key, mode, "").0, from).await, None);
        assert!(matches!(old.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(), Renewal::Gone));
        assert_eq!(
            old.linger(Duration::ZERO, Deadline::after(OP_TIMEOUT)).await.unwrap(),
            Some(Released::NotFound)
        );
        assert_eq!(old.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::NotFound);
        assert!(!lock.force_release(&key, Which::Token(from)).await.unwrap());
        resumed.push((new, token, fence, label));
    }
    for (index, (mut contender, token, fence, label)) in resumed.into_iter().enumerate() {
        let holder = lock.inspect(&key).await.unwrap().unwrap();
        assert_eq!((holder.token, holder.fence), (Some(token), Some(fence)));
        assert_eq!((holder.mode, holder.holders), (mode, count - index));
        assert_eq!(holder.label.unwrap_or_default(), label);
        assert!(matches!(
            contender.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
            Renewal::Extended(_)
        ));
        assert_eq!(contender.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::Freed);
        assert_eq!(resume(&mut contend(lock, &key, mode, "").0, token).await, None, "released");
    }
    assert_eq!(lock.inspect(&key).await.unwrap(), None);
}

async fn assert_resume_works(lock: &dyn DistributedLock) {
    assert_only_the_resumed_claim_changes(lock, Mode::Exclusive, 1).await;
    let key = Key::new("forced").unwrap();
    let (mut holder, token) = contend(lock, &key, Mode::Exclusive, "");
    try_once(&mut holder).await.unwrap();
    if lock.core().capabilities().shared {
        assert_only_the_resumed_claim_changes(lock, Mode::Shared, 3).await;
        assert_only_the_resumed_claim_changes(lock, permit(3), 3).await;
        assert_eq!(resume(&mut contend(lock, &key, Mode::Shared, "").0, token).await, None);
    }
    assert!(lock.force_release(&key, Which::Token(token)).await.unwrap());
}

#[tokio::test]
async fn sqlite_changes_only_the_resumed_claim() {
    for strategy in [Strategy::Table, Strategy::Version] {
        let db = TempDb::new();
        let mut options = SqliteOptions::default();
        options.strategy = strategy;
        let lock = SqliteLock::open_with(&db.path, Settings::default(), options).unwrap();
        assert_resume_works(&lock).await;
    }
}

#[tokio::test]
async fn a_claim_in_a_deleted_file_is_not_resumed() {
    let db = TempDb::new();
    let key = Key::new("k").unwrap();
    let lock = db.lock();
    let (mut holder, token) = contend(&lock, &key, Mode::Exclusive, "");
    try_once(&mut holder).await.unwrap();
    db.delete();
    assert_eq!(resume(&mut contend(&lock, &key, Mode::Exclusive, "").0, token).await, None);
}

#[cfg(feature = "server")]
mod servers {
    use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
    use sqlx::{Connection as _, Executor as _, PgConnection};

    use super::*;
    use crate::common::server::{Db, KEY, LEASE_STRATEGIES, client};
    use conformance_tests::eventually;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_the_resumed_claim_changes() {
        let postgres = Postgres::start().unwrap();
        let pooler = PgBouncer::start(&postgres, "").unwrap();
        let mariadb = MariaDb::start().unwrap();
        for url in [postgres.url(), pooler.url(), mariadb.url()] {
            for (strategy, _) in LEASE_STRATEGIES {
                assert_resume_works(&client(&format!("{url}?strategy={strategy}&op_timeout=5s")))
                    .await;
            }
        }
    }

    /// A hex-encoded label looks like a claim token, and the bytes after it like an expiry.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_token_does_not_match_inside_a_label() {
        for db in Db::start_both() {
            let lock = db.client("op_timeout=5s");
            let key = Key::new(KEY).unwrap();
            let label = "w".repeat(60);
            let (mut holder, _) = contend(&lock, &key, Mode::Exclusive, &label);
            try_once(&mut holder).await.unwrap();
            let before = db.sql("SELECT claims FROM lockkit_claims");
            let from = Token::from_slice(&label.as_bytes()[..16]).unwrap();
            assert_eq!(resume(&mut contend(&lock, &key, Mode::Exclusive, "").0, from).await, None);
            assert_eq!(db.sql("SELECT claims FROM lockkit_claims"), before);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_demoted_primary_resumes_nothing() {
        let db = Db::MariaDb(MariaDb::start().unwrap());
        let key = Key::new(KEY).unwrap();
        for (strategy, _) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}"));
            let (mut holder, token) = contend(&lock, &key, Mode::Exclusive, "");
            let (fence, _) = try_once(&mut holder).await.unwrap();
            db.sql("SET GLOBAL read_only = 1");
            let (mut next, _) = contend(&lock, &key, Mode::Exclusive, "");
            let error = next.resume(&[token], Deadline::after(OP_TIMEOUT)).await.unwrap_err();
            assert!(error.to_string().contains("read-only"), "{error}");
            db.sql("SET GLOBAL read_only = 0");
            assert_eq!(resume(&mut next, token).await, Some(fence));
        }
    }

    /// `version` reads the row first, and a resume before its write leaves the version unchanged.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_forced_release_of_the_old_token_spares_a_claim_resumed_meanwhile() {
        let db = Db::Postgres(Postgres::start().unwrap());
        let key = Key::new(KEY).unwrap();
        let lock = db.client("strategy=version&op_timeout=20s");
        let (mut holder, token) = contend(&lock, &key, Mode::Exclusive, "");
        try_once(&mut holder).await.unwrap();
        let mut resumer = PgConnection::connect(&db.url()).await.unwrap();
        resumer
            .execute("BEGIN; UPDATE lockkit_versions SET token = repeat('1', 32)")
            .await
            .unwrap();
        let commit = async {
            let waits = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
            eventually(OP_TIMEOUT * 2, "the release waits", || !db.sql(waits).is_empty()).await;
            resumer.execute("COMMIT").await.unwrap();
        };
        let (released, ()) = tokio::join!(lock.force_release(&key, Which::Token(token)), commit);
        assert!(!released.unwrap());
        assert!(lock.inspect(&key).await.unwrap().is_some());
    }
}
