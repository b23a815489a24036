//! twemproxy, which closes the connection when it receives a command that it does not support.

use conformance_tests::servers::{Launch, Process, Program, Redis, Resp, free_port, on_free_port};
use lockkit_core::{DistributedLock, Error, LockExt};

use crate::helpers::single_server::client_at;

const TWEMPROXY: Program = Program { name: "nutcracker", package: "nutcracker" };

#[tokio::test]
#[ignore = "full tier: current-servers"]
async fn the_error_names_the_proxy() {
    let server = Redis::start().unwrap();
    let (_proxy, port) = on_free_port(|port| {
        let launch = Launch::new(TWEMPROXY)?;
        let file = launch.data().join("proxy.yml");
        let pool = format!(
            "pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n   - {}:1\n",
            server.address()
        );
        let statistics = ["-a", "127.0.0.1", "-s", &free_port()?.to_string()].map(str::to_owned);
        let launch = launch.file("proxy.yml", pool).arg("-c").arg(file).args(statistics);
        let ready = move || Resp::tcp(([127, 0, 0, 1], port).into())?.call(&["PING"]).map(drop);
        Ok((Process::start(launch, ready)?, port))
    })
    .unwrap();
    let lock = client_at(&format!("redis://127.0.0.1:{port}"));
    for error in [lock.ping().await.unwrap_err(), lock.acquire("key").await.unwrap_err()] {
        assert!(matches!(error, Error::Configuration(_)), "{error}");
        assert!(error.to_string().contains("proxy"), "{error}");
    }
}
