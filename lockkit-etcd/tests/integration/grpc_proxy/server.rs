//! Starts `etcd grpc-proxy`.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use conformance_tests::servers::{Etcd, Launch, Process, Program, on_free_port};

const ETCD: Program = Program { name: "etcd", package: "etcd-server" };

/// A gRPC proxy in front of one server. It is killed on drop.
pub(crate) struct GrpcProxy {
    _process: Process,
    pub(crate) address: SocketAddr,
}

impl GrpcProxy {
    pub(crate) fn start(server: &Etcd) -> Self {
        let start = |port| {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            let launch =
                Launch::new(ETCD)?.args(["grpc-proxy", "start", "--data-dir=proxy"]).args([
                    format!("--endpoints={}", server.address()),
                    format!("--listen-addr={address}"),
                    format!("--advertise-client-url={address}"),
                ]);
            let process =
                Process::start(launch, move || Ok(TcpStream::connect(address).map(drop)?))?;
            Ok(Self { _process: process, address })
        };
        on_free_port(start).unwrap()
    }
}
