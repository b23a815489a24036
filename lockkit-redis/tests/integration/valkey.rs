//! Valkey, which has its own `INFO` fields and error replies. `redis-server` must resolve to it.

use conformance_tests::servers::Sentinels;
use lockkit_core::{DistributedLock, Error, LockExt};

use crate::faults::refusals;
use crate::helpers::single_server::{client, client_at};

#[tokio::test]
#[ignore = "full tier: current-servers"]
async fn valkey_and_its_sentinels_are_identified() {
    let group = Sentinels::start().unwrap();
    let expected = group.primary().unwrap().info("valkey_version").unwrap().expect("not Valkey");
    let lock = client_at(&format!("redis+sentinel://{}/{}", group.hosts(), group.name()));
    let version = lock.administer().servers().await.unwrap().remove(0).version.unwrap();
    assert!(version.starts_with(&format!("{expected} (Valkey")), "{version}");

    let members = lock.administer().members().await.unwrap();
    let count = |role| members.iter().filter(|member| member.role == role).count();
    // The queried sentinel does not list itself.
    let expected = [1, group.servers().len() - 1, group.sentinels().len() - 1];
    assert_eq!(["primary", "replica", "sentinel"].map(count), expected);

    let error = client(&group.sentinels()[0], "").ping().await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    assert!(error.to_string().contains("is a sentinel and cannot store locks"), "{error}");
}

#[tokio::test]
#[ignore = "full tier: current-servers"]
async fn refusals_name_their_cause() {
    refusals::check_missing_commands().await;
    refusals::check_missing_permissions().await;
    refusals::check_failed_notifications().await;
}
