//! Acquires or releases many plain claims on one primary in one round trip.

use std::sync::Arc;

use lockkit_core::support::{
    Batch, BatchKind, Batched, BatchedBy, Batcher, CallerRuntime, Outcome, Pending,
};
use lockkit_core::{BootInstant, Deadline, PerRuntime};
use redis::Value;

use crate::client::Client;
use crate::client::node::ConnectionRole;
use crate::client::request::{PlainClaim, Request, Response};
use crate::error::{BackendError, Code};
use crate::format::reply;

/// One batcher for each runtime, like the connections, so that a blocked runtime delays no other.
pub(super) struct Batchers {
    client: Arc<Client>,
    fences: bool,
    callers: PerRuntime<Arc<Batcher<PlainBatch>>>,
    background: Arc<Batcher<PlainBatch>>,
}

impl Batchers {
    pub(super) fn new(client: Arc<Client>, fences: bool) -> Self {
        let caller = CallerRuntime::default();
        let store = PlainBatch { client: Arc::clone(&client), caller, fences };
        let background = client.core.batcher(store);
        Self { client, fences, callers: PerRuntime::default(), background }
    }

    pub(super) fn begin(&self, caller: &CallerRuntime) -> Pending<PlainBatch> {
        let Some(runtime) = caller.for_request() else {
            return Arc::clone(&self.background).begin();
        };
        let batcher = self.callers.of(runtime, || {
            let client = Arc::clone(&self.client);
            let store = PlainBatch { client, caller: caller.clone(), fences: self.fences };
            self.client.core.batcher(store)
        });
        batcher.begin()
    }
}

pub(super) struct PlainBatch {
    client: Arc<Client>,
    caller: CallerRuntime,
    fences: bool,
}

/// What the confirmed members of a batch share. Fencing tokens are ordered per key, so one serves all.
#[derive(Debug, Clone, Copy)]
pub(super) struct Applied {
    pub(super) fence: Option<u64>,
    pub(super) sent: BootInstant,
    pub(super) received: BootInstant,
}

impl Batch for PlainBatch {
    type Item = PlainClaim;
    type Confirmation = Applied;
    type Code = Code;

    /// With smaller batches, the client and the server can work at the same time.
    const MAX_LEN: usize = 32;
    const KEEPS_ORDER: bool = true;

    async fn send(
        &self,
        kind: BatchKind,
        claims: Vec<PlainClaim>,
        deadline: Deadline,
    ) -> Result<Vec<BatchedBy<Self>>, BackendError> {
        let count = claims.len();
        let request = match kind {
            BatchKind::Acquire(ttl) => Request::SetBatch { claims, ttl, read_time: self.fences },
            BatchKind::Release => Request::ReleaseBatch { claims },
            BatchKind::Renew(_) => {
                return Err(BackendError::not_sent("not an acquire or a release"));
            }
        };
        let role =
            self.caller.for_request().map_or(ConnectionRole::Background, ConnectionRole::Caller);
        let sent = BootInstant::now();
        let Response { values, sent_twice } = self.client.call(0, role, &request, deadline).await?;
        let mut applied = Applied { fence: None, sent, received: BootInstant::now() };
        let malformed = |error| BackendError::from_error(&error, Outcome::Unknown);
        let last = values.last().unwrap_or(&Value::Nil);
        let results: Vec<_> = if kind == BatchKind::Release {
            reply::each_released(last, count).map_err(malformed)?.collect()
        } else {
            values.iter().take(count).map(|reply| matches!(reply, Value::Okay)).collect()
        };
        if self.fences && kind != BatchKind::Release && results.contains(&true) {
            applied.fence = Some(reply::time(last).map_err(malformed)?);
        }
        let result = |is_applied| {
            if is_applied {
                Batched::Confirmed(applied)
            } else if sent_twice {
                // The first copy of the batch may have created or deleted the claim.
                let error = BackendError::unknown("the connection failed during a batch");
                Batched::Unknown(error.with_code(Code::StaleConnection))
            } else {
                Batched::Unsettled
            }
        };
        Ok(results.into_iter().map(result).collect())
    }
}
