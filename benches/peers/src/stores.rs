//! Starts each store's server and lists the peers that use it.

use conformance_tests::servers::{Etcd, Kubernetes, Postgres, Redis, Zookeeper};

use crate::Group;

pub const STORES: [&str; 5] = ["redis", "etcd", "zookeeper", "postgres", "kubernetes"];

/// `store` must be one of [`STORES`].
pub async fn start(store: &str) -> Group {
    match store {
        "redis" => redis().await,
        "etcd" => etcd().await,
        "zookeeper" => zookeeper().await,
        "postgres" => postgres().await,
        "kubernetes" => kubernetes().await,
        _ => panic!("unknown store `{store}`"),
    }
}

async fn redis() -> Group {
    let server = Redis::start().expect("failed to start Redis");
    let url = &format!("redis://{}", server.address());
    let peers = [
        ("baseline", "redis", &url[..]),
        ("lockkit", "lockkit", &format!("{url}?prefix=lockkit:")),
        ("lockkit, fences=false", "lockkit", &format!("{url}?prefix=nf:&fences=false")),
        ("lockkit, fair=true", "lockkit", &format!("{url}?prefix=fair:&fair=true")),
        ("rslock", "rslock", url),
        ("rslock, `using`", "using", url),
        ("distributed-lock", "distributed-lock", url),
        ("redis-py", "redis-py", url),
        ("Redisson", "redisson", url),
        ("redsync", "redsync", url),
    ];
    Group::new("Redis", server.address(), server, url, &peers).await
}

async fn etcd() -> Group {
    let server = Etcd::start().expect("failed to start etcd");
    let address = &server.address().to_string();
    let url = &format!("etcd://{address}");
    let peers = [
        ("baseline", "etcd", &address[..]),
        ("lockkit", "lockkit", url),
        ("etcd's lock RPC", "lock-rpc", address),
        ("etcd's Go client", "etcd-go", address),
    ];
    Group::new("etcd", server.address(), server, url, &peers).await
}

async fn zookeeper() -> Group {
    let server = Zookeeper::start().expect("failed to start ZooKeeper");
    let address = &server.address().to_string();
    let url = &format!("zk://{address}");
    let peers = [
        ("baseline", "zookeeper", &address[..]),
        ("lockkit", "lockkit", url),
        ("zookeeper-client's recipe", "recipe", address),
        ("kazoo", "kazoo", address),
        ("Curator", "curator", address),
    ];
    Group::new("ZooKeeper", server.address(), server, url, &peers).await
}

async fn postgres() -> Group {
    let server = Postgres::start().expect("failed to start PostgreSQL");
    let url = &server.url();
    let advisory = &format!("{url}?strategy=advisory&pool=16");
    let peers = [
        ("baseline", "postgres", &url[..]),
        ("lockkit", "lockkit", url),
        ("lockkit, strategy=advisory", "lockkit", advisory),
        ("sqlx's advisory lock", "sqlx", url),
    ];
    Group::new("PostgreSQL", server.address(), server, url, &peers).await
}

async fn kubernetes() -> Group {
    let server = Kubernetes::start().expect("failed to start Kubernetes");
    let kubeconfig = &server.kubeconfig().display().to_string();
    let url = &format!("k8s://default?kubeconfig={kubeconfig}");
    let peers = [
        ("baseline", "kubernetes", &kubeconfig[..]),
        ("lockkit", "lockkit", url),
        ("kube-lease-manager", "kube-lease-manager", kubeconfig),
    ];
    Group::new("Kubernetes", server.address(), server, url, &peers).await
}
