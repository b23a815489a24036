//! Describes this backend to the code that selects one by URL.

use std::sync::Arc;

use lockkit_core::url::{ConnectUrl, Connections, Protection};
use lockkit_core::{Descriptor, Result};

use crate::config::{self, Config, DEFAULT_PORT};
use crate::lock::EtcdLock;

/// Selects [`EtcdLock`] for `etcd:` and `etcds:` URLs.
pub const DESCRIPTOR: Descriptor = {
    let mut d = Descriptor::new(&["etcd", "etcds"], |url| Ok(Arc::new(EtcdLock::from_url(url)?)));
    d.default_port = |_| Some(DEFAULT_PORT);
    d.connections = Some(connections);
    d
};

fn connections(url: &ConnectUrl) -> Result<Connections> {
    let Config { servers, connect, .. } = config::parse(url)?;
    let protection = Protection::new(connect.tls.is_some(), !connect.tls_insecure);
    let remedy = "use `etcds:` without `tls_insecure`";
    Ok(Connections { servers, includes_members: false, protection, remedy })
}
