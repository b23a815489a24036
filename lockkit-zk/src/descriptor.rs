//! Describes this backend to the code that selects one by URL.

use std::sync::Arc;

use lockkit_core::Descriptor;
use lockkit_core::internal::Hint;

use crate::config::DEFAULT_PORT;
use crate::lock::ZkLock;

/// Selects [`ZkLock`] for `zk:`, `zks:` and `zookeeper:` URLs.
pub const DESCRIPTOR: Descriptor = {
    let schemes = &["zk", "zks", "zookeeper"];
    let mut d = Descriptor::new(schemes, |url| Ok(Arc::new(ZkLock::from_url(url)?)));
    d.default_port = |_| Some(DEFAULT_PORT);
    d.hints = &[Hint {
        form: "`zk://HOST:PORT,HOST:PORT/CHROOT`, or `zks://…` for TLS",
        schemes: &["zk", "zookeeper", "kazoo"],
        ports: &[DEFAULT_PORT, 2281],
    }];
    d
};
