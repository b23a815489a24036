//! Real servers that tests can start, pause, kill and partition.
//!
//! Each server has its own directory and loopback ports, so any number can run concurrently. A
//! server that is missing or fails to start causes an error; tests are never skipped.
//!
//! All functions block, usually for milliseconds, and need no async runtime. Dropping a server
//! kills it.

mod account;
mod certificates;
mod children;
pub(crate) mod clock;
mod disk;
mod error;
mod etcd;
mod galera;
mod http;
mod kubernetes;
mod launch;
mod mariadb;
mod network;
mod parallel;
mod pgbouncer;
mod ports;
mod postgres;
mod process;
mod program;
mod proxy;
mod redis;
mod spawner;
mod started;
mod template;
mod wait;
mod zookeeper;

pub use crate::util::scratch::keep_data_on_disk;
pub use certificates::Certificates;
pub use clock::WallClock;
pub use disk::SmallDisk;
pub use error::{Result, ServerError};
pub use etcd::{Etcd, EtcdBuilder, EtcdCluster, EtcdClusterBuilder, EtcdKey, EtcdLease};
pub use kubernetes::{
    KubeApi, KubeNamespace, KubeResponse, KubeUser, Kubernetes, KubernetesBuilder,
};
pub use launch::Launch;
pub use mariadb::{MariaDb, MariaDbBuilder};
pub use pgbouncer::PgBouncer;
pub use ports::{free_port, on_free_port};
pub use postgres::{Postgres, PostgresBuilder};
pub use process::{Data, Process};
pub use program::Program;
#[doc(inline)]
pub use proxy::{Action, Disconnect, Framing, Hits, Proxy, Rule, Stale, Toward};
pub use redis::{
    Cluster, ClusterBuilder, Nodes, Redis, RedisBuilder, Reply, Resp, Sentinels, SentinelsBuilder,
    SlotMove,
};
pub use started::Started;
pub use wait::{eventually, until};
pub use zookeeper::{
    Zookeeper, ZookeeperBuilder, ZookeeperEnsemble, ZookeeperEnsembleBuilder, ephemerals,
};
