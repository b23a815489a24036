//! With `wait_replicas`, no write that grants or extends a claim succeeds without the replicas.

use std::num::NonZeroU32;

use conformance_tests::servers::Cluster;
use lockkit_core::testing::batch_every_request;
use lockkit_core::{Deadline, Released};

use super::*;

const PARAMS: &str = "wait_replicas=1&wait_timeout=60s&stored_reentrancy=true";
const TTL: Duration = Duration::from_secs(60);
const MIN_HOLD: Duration = Duration::from_hours(1);

/// The timeout of a request that is expected to fail.
const SHORT: Duration = Duration::from_millis(300);

async fn assert_unconfirmed(holder: &mut Box<dyn Contender>) {
    let renewed = holder.renew(Deadline::after(SHORT)).await;
    assert!(renewed.as_ref().is_err_and(is_unavailable), "an unconfirmed renewal: {renewed:?}");
    let kept = holder.linger(MIN_HOLD, Deadline::after(SHORT)).await;
    assert!(kept.as_ref().is_err_and(is_unavailable), "an unconfirmed `min_hold`: {kept:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_claim_needs_the_replicas_after_a_reconnect_and_a_script_flush() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let lock = client(&primary, PARAMS);
    let hashes = client(&primary, &format!("{PARAMS}&layout=hash&fair=true"));
    let permit = Mode::Permit { limit: NonZeroU32::new(2).unwrap() };
    let mut holders = [
        unrenewed_holder(&lock, "exclusive", Mode::Exclusive).await,
        unrenewed_holder(&lock, "shared", Mode::Shared).await,
        unrenewed_holder(&lock, "permit", permit).await,
        unrenewed_holder(&hashes, "hash", Mode::Exclusive).await,
    ];
    let mut batch = hold_batch(&client(&primary, PARAMS)).await;
    let _owned = must_acquire(&lock, long_lived("owned").owner("me")).await;
    let mut kept = unrenewed_holder(&lock, "kept", Mode::Exclusive).await;
    assert_eq!(
        kept.linger(MIN_HOLD, Deadline::after(TEST_TIMEOUT)).await.unwrap(),
        Some(Released::Freed)
    );
    let on_replica = run_command(&replica, &["TTL", "lockkit:kept"]).number();
    assert!(on_replica > Some(60), "an unconfirmed `min_hold`: {on_replica:?}");

    run_command(&replica, &["REPLICAOF", "NO", "ONE"]);
    run_command(&primary, &["SCRIPT", "FLUSH"]);
    run_command(&primary, &["CLIENT", "KILL", "TYPE", "normal"]);
    for holder in &mut holders {
        assert_unconfirmed(holder).await;
    }
    // The first round may fail on the closed connection.
    for _ in 0..2 {
        assert_eq!(count_renewed(&mut batch, SHORT).await, 0, "an unconfirmed batch");
    }
    let impatient = client(&primary, "wait_replicas=1&wait_timeout=10ms&stored_reentrancy=true");
    for request in [long_lived("owned").owner("me"), long_lived("shared").shared()] {
        let joined = impatient.try_acquire(request).await;
        assert!(joined.as_ref().is_err_and(is_unavailable), "{joined:?}");
    }

    batch_every_request(impatient.core());
    let tries = (0..3).map(|n| impatient.try_acquire(long_lived(&format!("new-{n}"))));
    let tries = join_all(tries).await;
    assert!(tries.iter().all(Result::is_err), "an unconfirmed batch of acquires: {tries:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redirected_write_waits_for_the_replicas_of_its_new_node() {
    let cluster = Cluster::builder().replicas().node_timeout(TTL).start().unwrap();
    let lock = client_at(&format!("redis+cluster://{}?{PARAMS}", cluster.hosts()));
    let mut holder = unrenewed_holder(&lock, "k", Mode::Exclusive).await;
    let slot = cluster.slot("lockkit:k").unwrap();
    let target = (cluster.owner(slot).unwrap() + 1) % 3;
    let migration = cluster.begin_move(slot, target).unwrap();
    migration.move_keys().unwrap();
    // Until the migration ends, the old node responds with `ASK`.
    assert!(matches!(holder.renew(Deadline::after(TEST_TIMEOUT)).await, Ok(Renewal::Extended(_))));
    let replica = cluster.nodes()[target + 3].process();
    replica.stop().unwrap();
    assert_unconfirmed(&mut holder).await;
    replica.resume().unwrap();
    migration.finish().unwrap();
    // The unconfirmed `min_hold` may have taken effect. A renewal would then write nothing, and the
    // replica could already have everything that it needs.
    assert_eq!(
        holder.linger(TTL / 2, Deadline::after(TEST_TIMEOUT)).await.unwrap(),
        Some(Released::Freed)
    );
    replica.stop().unwrap();
    assert_unconfirmed(&mut holder).await;
    replica.resume().unwrap();
    assert_eq!(
        holder.linger(MIN_HOLD, Deadline::after(TEST_TIMEOUT)).await.unwrap(),
        Some(Released::Freed)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_on_a_borrowed_connection_needs_the_replicas() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let lock = client(&primary, PARAMS);
    let mut holder = unrenewed_holder(&lock, "k", Mode::Exclusive).await;
    let mut batch = hold_batch(&client(&primary, PARAMS)).await;
    run_command(&primary, &["CONFIG", "SET", "maxclients", "1"]);
    assert!(matches!(holder.renew(Deadline::after(TEST_TIMEOUT)).await, Ok(Renewal::Extended(_))));
    assert_eq!(count_renewed(&mut batch, TEST_TIMEOUT).await, batch.len());
    run_command(&replica, &["REPLICAOF", "NO", "ONE"]);
    // A renewal within the same millisecond would write nothing.
    tokio::time::sleep(ms(5)).await;
    assert_unconfirmed(&mut holder).await;
    assert_eq!(count_renewed(&mut batch, SHORT).await, 0, "an unconfirmed batch");
}
