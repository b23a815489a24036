//! Warnings about fencing tokens that are lower than earlier ones.

use std::time::Duration;

use conformance_tests::servers::{Data, Etcd, Process, Zookeeper};
use lockkit::migration::Migration;
use lockkit::{DistributedLock, LockExt, Memory, Request};

const LIMIT: Duration = Duration::from_secs(30);
const DECREASED: &str = "not above an earlier one";
const OMITTED: &str = "has no `fence_offset`";

async fn fence(lock: &dyn DistributedLock, key: &str) -> u64 {
    let request = Request::new(key).timeout(LIMIT);
    lock.with(request, async |guard| guard.fence().unwrap()).await.unwrap()
}

fn warns(lock: &dyn DistributedLock, text: &str) -> bool {
    lock.core().warnings().iter().any(|warning| warning.contains(text))
}

/// The other stores use their clock as a lower bound, so losing data does not lower their tokens.
#[tokio::test]
async fn a_store_that_loses_its_counter_causes_a_warning_on_any_key() {
    async fn check(url: String, server: &Process) {
        let lock = lockkit::connect(&format!("{url}?ttl=3s")).await.unwrap();
        let mut earlier = 0;
        for _ in 0..30 {
            earlier = fence(&*lock, "a").await;
        }
        assert!(!warns(&*lock, DECREASED));
        server.restart(Data::Emptied).unwrap();
        assert!(fence(&*lock, "b").await < earlier);
        assert!(warns(&*lock, DECREASED), "{url}");
    }
    let etcd = Etcd::start().unwrap();
    check(format!("etcd://{}", etcd.address()), etcd.process()).await;
    let zookeeper = Zookeeper::start().unwrap();
    check(format!("zk://{}", zookeeper.address()), zookeeper.process()).await;
}

#[tokio::test]
async fn a_repeated_token_of_one_key_causes_a_warning() {
    let lock = Memory::new();
    let restored = Memory::new();
    let owner = || lock.acquire(Request::new("k").owner("me"));
    let guards = [owner().await.unwrap(), owner().await.unwrap()];
    for guard in &guards {
        guard.release().await.unwrap();
    }
    let ticket = lock.acquire("other").await.unwrap().detach().await.unwrap();
    lock.resume(&ticket).await.unwrap().release().await.unwrap();
    assert!(!warns(&lock, DECREASED), "a re-entry and a resume keep their token");

    let guard = lock.core().acquire("k".into(), |claim| restored.contend(claim)).await.unwrap();
    assert_eq!(guard.fence(), guards[0].fence());
    assert!(warns(&lock, DECREASED));
}

#[tokio::test]
async fn a_client_that_omits_the_offset_of_a_cut_over_warns() {
    let new = "memory:omitted-new";
    let migration = Migration::open(&format!("migrate:memory:omitted-old|{new}")).unwrap();
    assert!(!warns(&*lockkit::connect(new).await.unwrap(), OMITTED));
    let offset = migration.cut_over().await.unwrap().unwrap().offset;

    assert!(warns(&*lockkit::connect(new).await.unwrap(), &format!("fence_offset={offset}")));
    let lazy = lockkit::open(new).unwrap();
    fence(&*lazy, "k").await;
    assert!(lazy.close(LIMIT).await && warns(&*lazy, OMITTED));
    let onwards = lockkit::connect(&format!("migrate:{new}|memory:omitted-next")).await.unwrap();
    assert!(warns(&*onwards, OMITTED));

    migration.roll_back().await.unwrap();
    fence(&migration, "k").await;
    assert!(migration.ping().await.is_ok() && migration.core().warnings().is_empty());
    for offset in [offset.get(), 0] {
        let lock = lockkit::connect(&format!("{new}?fence_offset={offset}")).await.unwrap();
        assert!(!warns(&*lock, OMITTED), "{offset}");
    }
}

#[tokio::test]
async fn a_client_with_an_offset_records_it() {
    let _first = lockkit::connect("memory:restored?fence_offset=500").await.unwrap();
    assert!(warns(&*lockkit::connect("memory:restored").await.unwrap(), "fence_offset=500"));
}
