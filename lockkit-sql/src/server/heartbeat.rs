//! Detects that the server has closed its connections, while a client holds locks in a table.
//!
//! The next renewal can be TTL/3 away, and sqlx does not expose its socket. The client therefore pings one
//! of its connections, however many locks it holds. A failed connection makes the holders verify their
//! claims.

use std::sync::{Arc, Weak};
use std::time::Duration;

use lockkit_core::Priority;
use lockkit_core::support::Mutex;

use crate::server::client::Client;
use crate::server::driver::connection::Request;

/// Shorter than the idle time after which the pool would check the connection with a query.
const INTERVAL: Duration = Duration::from_millis(800);

/// Runs one task for as long as the client holds locks.
#[derive(Debug, Default)]
pub(crate) struct Heartbeat(Mutex<State>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Stopped,
    Running,
    /// A lock has been granted since the last beat. Its caller may not have received it yet.
    Requested,
}

impl Heartbeat {
    /// Call it after each grant.
    pub(crate) fn start(self: &Arc<Self>, client: &Arc<Client>) {
        if std::mem::replace(&mut *self.0.lock(), State::Requested) == State::Stopped {
            // Requests are polled in the background runtime's context, so the task runs there.
            tokio::spawn(Arc::clone(self).run(Arc::downgrade(client)));
        }
    }

    async fn run(self: Arc<Self>, client: Weak<Client>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(client) = client.upgrade() else { return };
            if client.connector.core.holds_claims() && !client.pool.is_closed() {
                *self.0.lock() = State::Running;
                ping(&client).await;
                continue;
            }

            let mut state = self.0.lock();
            if *state == State::Running {
                *state = State::Stopped;
                return;
            }
            *state = State::Running;
        }
    }
}

/// The pool reports a failed connection, so the result is not needed.
async fn ping(client: &Client) {
    let deadline = client.background_deadline().with_priority(Priority::Poll);
    let ping = async { client.pool.acquire(deadline).await?.send_watched(Request::Ping).await };
    let _ = client.within(deadline, ping).await;
}
