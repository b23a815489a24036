//! An example backend for a store on the network, with hedged requests and release notifications.
//! [`serve`] runs the store, and documents its protocol.

mod admin;
mod claim;
mod client;
mod connection;
mod server;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::url::{Authority, ConnectUrl};
use lockkit_core::{
    Admin, AdminOps, Capabilities, Claim, ClaimOps, Consistency, Contender, Core, DistributedLock,
    Fencing, LeaseKind, Result, Settings,
};

use self::claim::RemoteContender;
use self::client::Client;
pub use self::server::serve;

const CAPABILITIES: Capabilities = {
    let guarantee = "never two holders unless the server restarts";
    let mut c = Capabilities::new("remote", Consistency::Cp(guarantee), LeaseKind::Expires);
    c.distributed = true;
    c.smallest_ttl = Duration::from_millis(100);
    c.fencing = Fencing::UnlessClockStepsBack;
    c.push = true;
    c
};

/// A client that stores its locks on a server.
#[derive(Debug)]
pub struct RemoteLock(Arc<Client>);

impl RemoteLock {
    /// Creates a client from a `remote://HOST:PORT` URL, which accepts `prefix` and the common URL
    /// parameters. The first request opens the connection.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if a parameter is unknown or invalid.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let address = Authority::of(url)?.hosts().to_owned();
        let mut params = url.clone().into_params();
        let prefix = params.text("prefix")?.unwrap_or_default();
        let settings = Settings::default().read(&mut params)?;
        params.finish("remote")?;

        let core = Core::new(CAPABILITIES, settings);
        Ok(Self(Arc::new(Client::new(core, address, &prefix))))
    }
}

#[async_trait]
impl DistributedLock for RemoteLock {
    fn core(&self) -> &Core {
        &self.0.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        let key = self.0.stored_name(&claim.key);
        RemoteContender { client: Arc::clone(&self.0), claim, key }.into_contender()
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.0).into_admin(self.core()))
    }

    async fn disconnect(&self) {
        self.0.disconnect();
    }
}
