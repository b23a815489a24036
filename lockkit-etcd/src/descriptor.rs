//! Describes this backend to the code that selects one by URL.

use std::sync::Arc;

use lockkit_core::Descriptor;
use lockkit_core::internal::Hint;

use crate::config::DEFAULT_PORT;
use crate::lock::EtcdLock;

/// Selects [`EtcdLock`] for `etcd:` and `etcds:` URLs.
pub const DESCRIPTOR: Descriptor = {
    let mut d = Descriptor::new(&["etcd", "etcds"], |url| Ok(Arc::new(EtcdLock::from_url(url)?)));
    d.default_port = |_| Some(DEFAULT_PORT);
    d.hints = &[
        Hint {
            form: "`etcd://HOST:PORT,HOST:PORT`, or `etcds://…` for TLS",
            schemes: &["etcd", "etcd3"],
            ports: &[DEFAULT_PORT],
        },
        Hint {
            form: "`etcds://HOST:PORT,HOST:PORT`",
            schemes: &["etcds", "etcd+https", "etcd3+https"],
            ports: &[],
        },
    ];
    d
};
