//! The baseline for benchmarks: `SET NX PX` and a compare-and-delete script, without the lock
//! engine.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::{Baseline, Error, Key, Result, Token};
use redis::{RedisError, ServerErrorKind, Value};
use tokio::runtime::Handle;

use crate::client::Client;
use crate::client::connector::OpenConnection;
use crate::client::node::ConnectionRole;
use crate::client::request::{Encoding, Request};
use crate::contender::redlock::RedlockBackend;
use crate::contender::single::SinglePrimaryBackend;
use crate::error::driver_error;
use crate::format::keys::Keys;
use crate::format::scripts::Script;

static COMPARE_AND_DELETE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end \
         return 0",
    )
});

/// The key is never renewed. A short TTL frees it soon if the benchmark is killed.
const TTL: Duration = Duration::from_secs(10);

impl SinglePrimaryBackend {
    pub(super) fn raw_cycle(&self, key: &Key) -> Baseline {
        Baseline::new(
            &self.core,
            cycle(Arc::clone(&self.client), self.keys(key), Handle::try_current().ok()),
        )
    }
}

impl RedlockBackend {
    /// Runs the cycle on all instances concurrently.
    pub(super) fn raw_cycle(&self, key: &Key) -> Baseline {
        let keys = self.keys(key);
        let runtime = Handle::try_current().ok();
        let cycles = self
            .instances
            .iter()
            .map(|instance| cycle(Arc::clone(&instance.client), keys.clone(), runtime.clone()));
        // An error on one instance must not cancel the others between their `SET` and `DEL`.
        let cycles = join_all(cycles.collect::<Vec<_>>());
        Baseline::new(&self.core, async move { cycles.await.into_iter().collect() })
    }
}

/// Acquires and releases once, on the connection that the caller's claims would use.
async fn cycle(client: Arc<Client>, keys: Keys, runtime: Option<Handle>) -> Result<()> {
    let node = client.topology.node(keys.slot()).await?;
    let role = runtime.as_ref().map_or(ConnectionRole::Background, ConnectionRole::Caller);
    let (mut connection, _) = node.connection(role).get().await?;
    let base = Arc::clone(keys.base());
    let token = Token::new().to_string().into_bytes();
    let release = Request::Script {
        script: &COMPARE_AND_DELETE,
        keys: vec![base.to_vec()],
        args: vec![token.clone()],
    };
    let set = Request::Set { base, value: token, ttl: TTL, read_time: false, read_holder: false };
    let convert = |error| Error::from(driver_error(node.address(), error));
    if send(&mut connection, &set, Encoding::default()).await.map_err(convert)? != Value::Okay {
        return Err(Baseline::busy());
    }
    let released = match send(&mut connection, &release, Encoding::default()).await {
        Err(error) if error.kind() == ServerErrorKind::NoScript.into() => {
            let with_source = Encoding { with_source: true, ..Encoding::default() };
            send(&mut connection, &release, with_source).await
        }
        released => released,
    };
    released.map_err(convert).map(drop)
}

/// Sends a request that consists of one command, and returns its reply.
async fn send(
    connection: &mut OpenConnection,
    request: &Request,
    encoding: Encoding,
) -> Result<Value, RedisError> {
    let mut reply = Value::Nil;
    for command in request.commands(encoding).cmd_iter() {
        reply = connection.multiplexed.send_packed_command(command).await?.extract_error()?;
    }
    Ok(reply)
}
