//! The two ZooKeeper locks that lockkit is compared with: a minimal lock (the baseline) and the
//! lock that the `zookeeper-client` crate provides.

use std::time::Duration;

use async_trait::async_trait;
use zookeeper_client::{Acls, Client, CreateMode, Error, LockOptions, LockPrefix};

use crate::worker::{Cycle, Locker, pause};

async fn connect(address: &str, ttl: Duration) -> Client {
    let connector = Client::connector().with_session_timeout(ttl);
    connector.connect(address).await.expect("failed to connect")
}

/// Creates an ephemeral node to acquire and deletes it to release.
pub struct Baseline(Client);

impl Baseline {
    pub async fn new(address: &str, ttl: Duration) -> Self {
        Self(connect(address, ttl).await)
    }
}

#[async_trait]
impl Locker for Baseline {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let path = format!("/baseline-{}", cycle.key);
        let options = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
        loop {
            match self.0.create(&path, b"", &options).await {
                Ok(_) => break,
                Err(Error::NodeExists) => pause().await,
                Err(error) => panic!("failed to create the node: {error}"),
            }
        }
        cycle.hold(None).await;
        self.0.delete(&path, None).await.is_ok()
    }
}

/// `zookeeper-client`'s implementation of the standard ZooKeeper lock algorithm (the "lock
/// recipe"). Dropping its guard deletes the lock node in the background, so the time that a release
/// takes is measured as part of the next acquire.
pub struct Recipe(Client);

impl Recipe {
    pub async fn new(address: &str, ttl: Duration) -> Self {
        Self(connect(address, ttl).await)
    }
}

#[async_trait]
impl Locker for Recipe {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let folder = format!("/recipe-{}", cycle.key);
        let parent_options = CreateMode::Persistent.with_acls(Acls::anyone_all());
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(parent_options);
        let prefix = LockPrefix::new_curator(&folder, "lock-").expect("invalid path");
        let Ok(lock) = self.0.lock(prefix, b"", options.expect("invalid lock options")).await
        else {
            return false;
        };
        cycle.hold(None).await;
        drop(lock);
        true
    }
}
