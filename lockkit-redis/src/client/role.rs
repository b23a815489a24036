//! Detects a primary that was demoted to a writable replica (`replica-read-only no`).
//!
//! Such a server keeps granting and renewing claims that the new primary never sees, so acquire and
//! renewal requests query the server's role in the same round trip.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::BootInstant;
use lockkit_core::support::{Mutex, Outcome};
use redis::Value;

use super::connection::{ManagedConnection, ResponseLimits};
use super::request::{command, pipeline};
use crate::error::BackendError;
use crate::format::reply;

/// How long a reply is reused, so that a busy client does not add a command to every request.
const CACHED_FOR: Duration = Duration::from_millis(10);

/// The commands that report the role, in order of preference. `HELLO` needs no permission, but
/// requires Redis 6.2.
const COMMANDS: [&[u8]; 2] = [b"HELLO", b"ROLE"];

/// What a client knows about the role of one server.
#[derive(Debug, Default)]
pub(crate) struct RoleCheck(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// How many of [`COMMANDS`] the server has rejected.
    rejected: usize,
    /// The send time of the last query in which the server reported being a primary. While this is
    /// `None`, a replica does not count as demoted: the URL itself names a replica, which is refused
    /// unless the URL acknowledges that.
    primary_at: Option<BootInstant>,
    /// The send time of the last query.
    queried_at: Option<BootInstant>,
}

/// A role query in flight.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoleQuery {
    pub(crate) command: &'static [u8],
    index: usize,
    sent: BootInstant,
}

impl RoleCheck {
    pub(crate) fn was_primary(&self) -> bool {
        self.0.lock().primary_at.is_some()
    }

    /// The query to append to a grant or renewal, if one is due.
    pub(crate) fn query(&self) -> Option<RoleQuery> {
        let sent = BootInstant::now();
        let mut state = self.0.lock();
        let is_within = |at: Option<BootInstant>, age| at.is_some_and(|at| sent < at + age);
        // One request refreshes the reply early. Once it has expired, every request must ask.
        if is_within(state.primary_at, CACHED_FOR) && is_within(state.queried_at, CACHED_FOR / 2) {
            return None;
        }
        state.queried_at = Some(sent);
        let index = state.rejected;
        Some(RoleQuery { command: COMMANDS.get(index)?, index, sent })
    }

    /// Records the reply to `query`, and returns whether the server has been demoted.
    /// If the server rejected the command, immediately sends the next of `COMMANDS` on
    /// `connection`.
    pub(crate) async fn is_demoted(
        &self,
        connection: &Arc<ManagedConnection>,
        query: RoleQuery,
        reply: &Value,
        limits: ResponseLimits,
    ) -> Result<bool, BackendError> {
        let demoted = self.record(query, reply);
        let Some(next) = self.query_after(query) else {
            return Ok(demoted);
        };
        // The acquire attempt or renewal has already run, so report an unknown outcome if this
        // query fails.
        let response = connection.round_trip(&pipeline([command(&[next.command])]), limits).await;
        let response = response.map_err(|error| error.with_outcome(Outcome::Unknown))?;
        Ok(self.record(next, &response.first()) || demoted)
    }

    /// The query that replaces `rejected`, if the server has rejected its command.
    fn query_after(&self, rejected: RoleQuery) -> Option<RoleQuery> {
        let is_rejected = self.0.lock().rejected > rejected.index;
        is_rejected.then(|| self.query()).flatten()
    }

    fn record(&self, query: RoleQuery, reply: &Value) -> bool {
        let mut state = self.0.lock();
        match reply {
            Value::ServerError(error) if matches!(error.code(), "BUSY" | "LOADING") => {}
            Value::ServerError(_) => state.rejected = state.rejected.max(query.index + 1),
            _ if is_replica(reply) => return state.primary_at.is_some(),
            _ => state.primary_at = state.primary_at.max(Some(query.sent)),
        }
        false
    }
}

/// Whether a reply to `HELLO` or `ROLE` comes from a replica.
pub(crate) fn is_replica(reply: &Value) -> bool {
    let is = |value: &Value, text| reply::text(value).is_ok_and(|found| found == text);
    let mut fields = reply.as_map_iter().into_iter().flatten();
    fields.any(|(name, value)| is(name, "role") && is(value, "replica"))
        || reply.as_sequence().and_then(<[_]>::first).is_some_and(|role| is(role, "slave"))
}
