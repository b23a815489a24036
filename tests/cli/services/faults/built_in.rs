//! The built-in faults on correct backends.

use conformance_tests::servers::{EtcdCluster, Postgres};
use serde_json::Value;

use super::{PASSWORD, Run, SharedRedis, TTL};

/// Returns the hold that the fault hit, and the next grant.
fn target_and_rival(trial: &Value) -> (&Value, &Value) {
    let timeline = &trial["timeline"];
    let holds = timeline["holds"].as_array().unwrap();
    let index = holds.iter().rposition(|hold| {
        hold["holder"] == timeline["target"]
            && hold["from_ms"].as_u64() <= timeline["fault_from_ms"].as_u64()
    });
    (&holds[index.unwrap()], &holds[index.unwrap() + 1])
}

#[test]
fn redis_survives_client_side_faults() {
    let redis = SharedRedis::start();
    let run = Run::expect(0, TTL, &["--strict", "--faults", &redis.url]);
    for fault in ["kill", "pause", "partition"] {
        // The rival has to wait for the lease of a holder that cannot release its lock.
        let trial = run.survived(fault);
        let (target, rival) = target_and_rival(trial);
        assert!(target["fence"].as_u64().unwrap() < rival["fence"].as_u64().unwrap(), "{trial}");
        assert!(trial["longest_gap_ms"].as_u64() > Some(1_000), "{trial}");
    }
    run.survived("reset");
    run.survived("slow");
    run.assert_not_tested(0, "host", "only one host");

    let pause = run.tested("pause");
    assert!(pause["stale_writes"].as_u64() >= Some(1), "{pause}");
    assert_eq!(pause["stale_writes_rejected"], pause["stale_writes"], "{pause}");
    assert!(target_and_rival(pause).0["stale_write_ms"].is_u64(), "{pause}");

    // On a busy machine, the holder may only run again after the rival has acquired the lock.
    let partition = run.tested("partition");
    let (target, rival) = target_and_rival(partition);
    let notified = target["notified_ms"].as_u64().unwrap();
    let acquired = rival["from_ms"].as_u64();
    let reported = partition["notified_first"].as_bool().unwrap();
    assert!(Some(notified) == acquired || reported == (Some(notified) < acquired), "{partition}");
    assert!(partition["errors"]["lost: expired"].as_u64() >= Some(1), "{partition}");

    assert!(run.output.stderr.contains("fault 5 of 5"), "{}", run.output.stderr);
    run.assert_never_shows(PASSWORD);
    redis.assert_unchanged();
}

#[test]
fn an_etcd_cluster_survives_an_unreachable_member() {
    let cluster = EtcdCluster::start().unwrap();
    let run = Run::expect(0, TTL, &["--faults", &format!("etcd://{}", cluster.hosts())]);
    for fault in ["kill", "pause", "partition", "reset", "slow", "host"] {
        run.survived(fault);
    }
    let keys = cluster.members()[0].keys("").unwrap();
    assert!(keys.is_empty(), "{keys:?}");
}

#[test]
fn the_overlap_of_a_connection_held_lock_is_declared() {
    let server = Postgres::start().unwrap();
    let run = Run::expect(0, TTL, &["--faults", &format!("{}?strategy=advisory", server.url())]);
    // The server frees the lock at once, but the holder only finds out at its next renewal.
    let reset = run.tested("reset");
    assert!(reset["two_holders_ms"].as_u64() > Some(0), "{reset}");
    assert_eq!(reset["violation"], false, "{reset}");
    assert_eq!(reset["notified_first"], false, "{reset}");
    run.survived("kill");
    run.survived("pause");
}
