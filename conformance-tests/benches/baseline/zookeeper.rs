//! The ZooKeeper baselines: a pipelined create and list followed by a delete, and the lock recipe
//! of `zookeeper-client`. All tasks share one session.

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::async_trait;
use conformance_tests::measure::{Baseline, BaselineClient};
use conformance_tests::servers::Zookeeper;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Token};
use lockkit_zk::ZkLock;
use zookeeper_client::{
    Acls, Client, CreateMode, CreateOptions, Error, LockOptions, LockPrefix, OwnedLockClient,
};

use crate::network::Endpoint;

/// A temporary server, or the external one at `LOCKKIT_URL_ZOOKEEPER`.
pub(crate) struct Fixture {
    host: String,
    _local: Option<(Endpoint, Zookeeper)>,
}

impl Fixture {
    pub(crate) fn new(round_trip: Option<Duration>) -> Self {
        if let Ok(url) = std::env::var("LOCKKIT_URL_ZOOKEEPER") {
            let host = url.trim_start_matches("zk://").to_owned();
            return Self { host, _local: None };
        }
        let server = Zookeeper::start().expect("failed to start ZooKeeper");
        let endpoint = Endpoint::new(server.address(), round_trip);
        Self { host: endpoint.address.to_string(), _local: Some((endpoint, server)) }
    }

    pub(crate) fn url(&self) -> String {
        format!("zk://{}", self.host)
    }

    pub(crate) fn lock(&self) -> Arc<dyn DistributedLock> {
        let url = ConnectUrl::parse(&format!("zk://{}?ttl=10s&prefix=baseline:", self.host));
        Arc::new(ZkLock::from_url(&url.expect("invalid URL")).expect("invalid URL"))
    }

    async fn client(&self) -> Client {
        Client::connect(&self.host).await.expect("failed to connect")
    }

    pub(crate) async fn baseline(&self) -> Arc<dyn Baseline> {
        Arc::new(DirectBaseline(self.client().await))
    }

    /// Creates a baseline that uses the lock built into `zookeeper-client`. With `awaited`, a
    /// release waits for the server's response, as it does in lockkit.
    pub(crate) async fn recipe(&self, awaited: bool) -> Arc<dyn Baseline> {
        Arc::new(RecipeBaseline { client: self.client().await, awaited })
    }
}

const NODE: CreateOptions<'static> = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
const LOCK: CreateOptions<'static> = CreateMode::Container.with_acls(Acls::anyone_all());

struct DirectBaseline(Client);

struct DirectClient {
    client: Client,
    held: String,
}

#[async_trait]
impl Baseline for DirectBaseline {
    async fn open(&self) -> Box<dyn BaselineClient> {
        Box::new(DirectClient { client: self.0.clone(), held: String::new() })
    }
}

#[async_trait]
impl BaselineClient for DirectClient {
    async fn acquire(&mut self, key: &str) -> bool {
        let node_prefix = format!("/direct:{key}/_c_{}-lock-", Token::new());
        let lock = format!("/direct:{key}");
        loop {
            let create = self.client.create(&node_prefix, &[], &NODE);
            let list = self.client.list_children(&lock);
            // Responses arrive in order, so awaiting the second one first saves a wake-up.
            let listed = list.await;
            match (create.await, listed) {
                (Ok((_, sequence)), Ok(children)) => {
                    self.held = format!("{node_prefix}{sequence}");
                    return children.len() == 1;
                }
                (Err(Error::NoNode), _) => {
                    self.client.mkdir(&lock, &LOCK).await.expect("mkdir failed");
                }
                other => panic!("the baseline failed: {other:?}"),
            }
        }
    }

    async fn release(&mut self, _key: &str) {
        self.client.delete(&self.held, None).await.expect("request failed");
    }
}

struct RecipeBaseline {
    client: Client,
    awaited: bool,
}

struct RecipeClient {
    client: Client,
    awaited: bool,
    held: Option<OwnedLockClient>,
}

#[async_trait]
impl Baseline for RecipeBaseline {
    async fn open(&self) -> Box<dyn BaselineClient> {
        Box::new(RecipeClient { client: self.client.clone(), awaited: self.awaited, held: None })
    }
}

#[async_trait]
impl BaselineClient for RecipeClient {
    async fn acquire(&mut self, key: &str) -> bool {
        let lock = format!("/recipe:{key}");
        let prefix = LockPrefix::new_curator(&lock, "lock-").expect("invalid lock prefix");
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(LOCK);
        let held = self.client.lock(prefix, &[], options.expect("invalid lock options")).await;
        self.held = Some(held.expect("request failed").into_owned());
        true
    }

    /// The recipe deletes its node in the background when the guard is dropped. To await the
    /// release, delete the node directly and forget the guard so that it is not deleted twice.
    async fn release(&mut self, _key: &str) {
        let Some(held) = self.held.take() else { return };
        if self.awaited {
            self.client.delete(held.lock_path(), None).await.expect("request failed");
            std::mem::forget(held);
        }
    }
}
