//! Presents a variant of the TCP backend to the suite.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use conformance_tests::servers::{self, Disconnect, Framing, Proxy, Started};
use conformance_tests::{MidRunFault, Subject, async_trait};
use lockfile::remote::serve;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Result};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::backend::{Variant, VariantLock};

/// A primary behind a proxy, and a replica that receives no claims.
struct Servers {
    proxy: Proxy,
    replica: SocketAddr,
    _runtime: Runtime,
}

fn start_server(runtime: &Runtime) -> servers::Result<SocketAddr> {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?;
    runtime.spawn(serve(listener));
    Ok(address)
}

fn fail_over(started: &Started) -> servers::Result<()> {
    let Servers { proxy, replica, .. } = started.servers().unwrap();
    proxy.set_server(*replica);
    proxy.disconnect(Disconnect::Reset);
    Ok(())
}

#[async_trait]
impl Subject for Variant {
    fn name(&self) -> &'static str {
        "remote"
    }

    fn start(&self) -> servers::Result<Option<Started>> {
        let runtime = Runtime::new()?;
        let proxy = Proxy::start_framed(start_server(&runtime)?, Framing::Raw)?;
        let replica = start_server(&runtime)?;
        let url = format!("remote://{}?prefix={{space}}:", proxy.address());
        Ok(Some(Started::new(url, Servers { proxy, replica, _runtime: runtime })))
    }

    fn midway(&self) -> Option<MidRunFault> {
        match self {
            Self::Failover => Some(MidRunFault { name: "failover", act: fail_over }),
            _ => None,
        }
    }

    async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(VariantLock::new(url, *self)?))
    }

    fn runs_table(&self) -> PathBuf {
        concat!(env!("CARGO_MANIFEST_DIR"), "/RUNS.md").into()
    }
}
