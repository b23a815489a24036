//! The Redis Sentinel fixture: forced and automatic failover.

use std::time::Duration;

use conformance_tests::servers::{Data, Redis, Resp, Sentinels, until};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the primary's port as each Sentinel reports it to clients.
fn announced(group: &Sentinels) -> Vec<u16> {
    let hosts = group.hosts();
    let query = |host: &str| {
        let mut sentinel = Resp::tcp(host.parse().unwrap()).unwrap();
        let command = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", group.name()];
        sentinel.call(&command).unwrap().texts()[1].parse().unwrap()
    };
    hosts.split(',').map(query).collect()
}

#[test]
fn each_failover_swaps_the_primary_and_the_replica() {
    let group = Sentinels::start().unwrap();
    let [first, second] = group.servers() else { panic!("expected two servers") };
    assert_eq!(group.primary().unwrap().port(), first.port());
    assert_eq!(announced(&group), [first.port(); 3]);
    first.command(&["SET", "k", "v"]).unwrap();
    for (old, new) in [(first, second), (second, first)] {
        group.failover().unwrap();
        assert_eq!(group.primary().unwrap().port(), new.port());
        assert_eq!(announced(&group), [new.port(); 3]);
        assert_eq!((new.role().unwrap(), old.role().unwrap()), ("master".into(), "slave".into()));
        old.wait_until_replicating(new, Duration::ZERO).unwrap();
        assert_eq!(new.command(&["GET", "k"]).unwrap().text(), "v");
    }
}

#[test]
fn a_killed_primary_is_replaced_and_rejoins_as_a_replica() {
    let server = Redis::builder().password("secret");
    let group = Sentinels::builder().server(server).replicas(2).start().unwrap();
    assert_eq!(group.servers().len(), 3);
    let killed = group.kill_primary().unwrap();
    assert!(!killed.process().is_running().unwrap());
    group.wait_for_other_primary(killed.port()).unwrap();
    let primary = group.primary().unwrap();
    assert_ne!(primary.port(), killed.port());
    primary.command(&["SET", "k", "v"]).unwrap();
    killed.process().start_again(Data::Kept).unwrap();
    group.wait_until_settled().unwrap();
    killed.wait_until_replicating(primary, TIMEOUT).unwrap();
}

/// A stalled replica aborts a forced failover, and Sentinel does not retry it.
#[test]
fn an_aborted_failover_is_retried() {
    let group = Sentinels::start().unwrap();
    let [first, second] = group.servers() else { panic!("expected two servers") };
    let flags = || {
        let state = group.sentinels()[0].command(&["SENTINEL", "MASTER", group.name()]).unwrap();
        let texts = state.texts();
        texts[texts.iter().position(|text| text == "flags").unwrap() + 1].clone()
    };
    second.process().stop().unwrap();
    std::thread::scope(|scope| {
        let failover = scope.spawn(|| group.begin_failover());
        until("a failover", TIMEOUT, || Ok(flags().contains("failover_in_progress"))).unwrap();
        until("the failover abort", TIMEOUT, || Ok(!flags().contains("failover_in_progress")))
            .unwrap();
        assert_eq!(announced(&group), [first.port(); 3]);
        second.process().resume().unwrap();
        failover.join().unwrap().unwrap();
    });
    assert_eq!(announced(&group), [second.port(); 3]);
}

/// This split brain makes Sentinel unsafe for locks, so tests must be able to reproduce it.
#[test]
fn the_old_primary_accepts_writes_after_a_failover() {
    let group = Sentinels::builder().default_periods().start().unwrap();
    let old = group.primary().unwrap();
    group.begin_failover().unwrap();
    let new = group.primary().unwrap();
    assert_ne!(new.port(), old.port());
    for server in [old, new] {
        server.command(&["SET", "k", "v"]).unwrap();
    }
}
