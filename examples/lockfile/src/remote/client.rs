//! Hedged requests: an overdue request stays in flight, and is also sent on a new connection.

use std::str::FromStr;
use std::sync::Arc;

use lockkit_core::support::{Mutex, race};
use lockkit_core::{Core, Deadline, Error, Key, Result, encoding};

use super::connection::{Connection, Response};

#[derive(Debug)]
pub(super) struct Client {
    pub(super) core: Core,
    /// Encoded, like the keys that follow it.
    pub(super) prefix: String,
    address: String,
    shared: Mutex<Option<Arc<Connection>>>,
}

impl Client {
    pub(super) fn new(core: Core, address: String, prefix: &str) -> Self {
        let prefix = encoding::encode(prefix).into_owned();
        Self { core, prefix, address, shared: Mutex::new(None) }
    }

    pub(super) fn stored_name(&self, key: &Key) -> String {
        format!("{}{}", self.prefix, key.encoded())
    }

    /// Sends a request whose response is a single value.
    pub(super) async fn query<T: FromStr>(&self, request: &str, deadline: Deadline) -> Result<T> {
        parse(&self.send(request, deadline).await?.line)
    }

    pub(super) async fn send(&self, request: &str, deadline: Deadline) -> Result<Response> {
        let copies = race(deadline.hedge_delay(), deadline.op_timeout(), |copy| async move {
            if copy == 0 {
                return self.shared_connection().send(request).await;
            }
            if !self.core.allows_copy(deadline) {
                return Err(Error::unavailable("the retry budget is exhausted"));
            }

            let connection = Connection::open(&self.address);
            let response = connection.send(request).await?;
            // The copy overtook the first request, so the old connection is probably dead.
            *self.shared.lock() = Some(connection);
            Ok(response)
        });
        deadline.limit(copies).await.map_err(|_| Error::unavailable("the request timed out"))?
    }

    /// Closes the connection once its requests have finished. A later request opens another.
    pub(super) fn disconnect(&self) {
        *self.shared.lock() = None;
    }

    fn shared_connection(&self) -> Arc<Connection> {
        let mut shared = self.shared.lock();
        shared.take_if(|connection| connection.is_closed());
        Arc::clone(shared.get_or_insert_with(|| Connection::open(&self.address)))
    }
}

pub(super) fn parse<T: FromStr>(field: &str) -> Result<T> {
    field.parse().map_err(|_| unexpected(field))
}

pub(super) fn unexpected(response: &str) -> Error {
    Error::configuration(format!("unexpected response from the server: {response:?}"))
}
