//! Redis 8, whose error replies differ from those of Debian's Redis.

use conformance_tests::servers::Redis;
use lockkit_core::LockExt;

use crate::faults::refusals;
use crate::helpers::single_server::client;

#[tokio::test]
#[ignore = "full tier: current-servers"]
async fn redis_8_is_identified() {
    let server = Redis::start().unwrap();
    let version =
        client(&server, "").administer().servers().await.unwrap().remove(0).version.unwrap();
    let major: u32 = version.split('.').next().unwrap().parse().unwrap();
    assert!(major >= 8, "{version}");
    assert_eq!(Some(version), server.info("redis_version").unwrap());
}

#[tokio::test]
#[ignore = "full tier: current-servers"]
async fn refusals_name_their_cause() {
    refusals::check_missing_commands().await;
    refusals::check_missing_permissions().await;
    refusals::check_failed_notifications().await;
}
