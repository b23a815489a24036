//! The script of `lockkit_core::fencing`, which protects data in Redis.

use conformance_tests::servers::{Cluster, Redis, Reply};
use lockkit_core::fencing::{FenceCheck, REDIS_SCRIPT};
use lockkit_core::{Error, Key, LossReason};

fn check(fence: u64) -> FenceCheck {
    FenceCheck::from_token(Key::new("stock:lock").unwrap(), fence).unwrap()
}

/// Returns the command's reply, or the token that has overtaken `check`.
fn run(
    server: &Redis,
    check: &FenceCheck,
    command: &str,
    key: &[u8],
    args: &[&[u8]],
) -> Result<Reply, u64> {
    let call = check.redis(command, key, args);
    let eval = ["EVAL", REDIS_SCRIPT, "2"].map(|word| word.as_bytes().to_vec());
    let reply = server.command(&[&eval[..], &call.keys, &call.args].concat()).unwrap();
    let [latest, reply] = reply.members() else { panic!("{reply:?}") };
    match check.verify(latest.number().unwrap()) {
        Ok(()) => Ok(reply.clone()),
        Err(Error::Lost(lost)) => {
            let LossReason::Overtaken { by, .. } = lost.reason else { panic!("{lost}") };
            assert_eq!(*reply, Reply::Nil);
            Err(by)
        }
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn tokens_of_any_size_are_compared_exactly() {
    let server = Redis::start().unwrap();
    let mut highest = 0;
    let max = i64::MAX.unsigned_abs();
    for fence in [0, 9, 9, 10, 9, 100, 99, (1 << 53) + 1, 1 << 53, max - 1, max - 2, max, max - 1] {
        highest = fence.max(highest);
        let written = run(&server, &check(fence), "SET", b"stock", &[fence.to_string().as_bytes()]);
        assert_eq!(written.err(), (fence < highest).then_some(highest), "{fence}");
        let stored = server.command(&["GET", "stock"]).unwrap().text();
        assert_eq!(stored, highest.to_string(), "after a write with {fence}");
    }
}

#[test]
fn the_record_outlives_its_value_and_belongs_to_one_lock() {
    let server = Redis::start().unwrap();
    run(&server, &check(7), "SET", b"stock", &[b"\xff\0", b"EX", b"600"]).unwrap();
    assert_eq!(run(&server, &check(7), "GET", b"stock", &[]).unwrap().bytes(), b"\xff\0");
    assert_eq!(run(&server, &check(7), "DEL", b"stock", &[]), Ok(Reply::Int(1)));
    let record = "lockkit_fences:{stock}:stock:lock";
    assert_eq!(server.command(&["TTL", record]).unwrap(), Reply::Int(-1));
    assert_eq!(run(&server, &check(6), "SET", b"stock", &[b"late"]), Err(7));
    let other = FenceCheck::from_token(Key::new("other").unwrap(), 1).unwrap();
    assert_eq!(run(&server, &other, "GET", b"stock", &[]), Ok(Reply::Nil));

    // The documented exception.
    server.command(&["DEL", record]).unwrap();
    assert!(run(&server, &check(6), "SET", b"stock", &[b"late"]).is_ok());
}

#[test]
fn any_key_works_on_a_cluster() {
    let cluster = Cluster::start().unwrap();
    let keys: [&[u8]; 10] =
        [b"a", b"{a}b", b"a{b}{c}", b"a{", b"a}b", b"}{", b"{}a", b"{}{a}", b"{{a}}", b"\xff}\0"];
    for key in keys.into_iter().chain([&b""[..]]) {
        let slot = cluster.nodes()[0].command(&[b"CLUSTER", &b"KEYSLOT"[..], key]).unwrap();
        let owner = cluster.owner(slot.number().unwrap().try_into().unwrap()).unwrap();
        let node = &cluster.nodes()[owner];
        run(node, &check(2), "SET", key, &[b"new"]).unwrap();
        assert_eq!(run(node, &check(1), "SET", key, &[b"late"]), Err(2));
        assert_eq!(run(node, &check(2), "GET", key, &[]).unwrap().text(), "new");
    }
}
