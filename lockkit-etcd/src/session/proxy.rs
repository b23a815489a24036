//! Detects `etcd grpc-proxy`, and determines how long a lease lasts behind it.
//!
//! The proxy does not forward keep-alives. While a stream is open, it extends the lease on its own
//! schedule, and answers requests with the next response that it receives. After a timeout, it
//! answers without any. Its response therefore proves nothing, and only a lookup of the lease does.
//!
//! The lookup rounds down to whole seconds, so a holder's deadline is up to 1 s earlier. An acquire
//! waits for the proxy's delay only if the lease was last extended more than TTL/6 ago. All of the
//! client's reads bypass the proxy's cache.

use std::time::Duration;

use etcd_client::{Client, Error as EtcdError, WatchOptions};

use crate::error::BackendError;

/// How long the proxy may wait before it sends the first keep-alive of a new stream. Later ones
/// follow only every TTL/3.
pub(crate) const KEEP_ALIVE_DELAY: Duration = Duration::from_millis(500);

/// A lookup rounds the remaining TTL down to this unit.
const RESOLUTION: Duration = Duration::from_secs(1);

/// The longest TTL that etcd grants, in seconds. A member that is not the leader reports more.
const MAX_TTL: u64 = 9_000_000_000;

/// Whether `client` is connected to a gRPC proxy, by requesting a watch of an empty range.
///
/// Every server rejects that without side effects, and regardless of permissions. The proxy does so
/// itself, and its response lacks the cluster ID. The member list would be a simpler test, but
/// whether the proxy forwards it depends on its flags.
pub(crate) async fn is_grpc_proxy(client: &Client) -> Result<bool, EtcdError> {
    const KEY: &str = "lockkit";
    let empty_range = WatchOptions::new().with_range(KEY);
    let mut stream = client.watch_client().watch(KEY, Some(empty_range)).await?;
    match stream.message().await? {
        Some(response) => Ok(response.header().is_none_or(|header| header.cluster_id() == 0)),
        None => Err(EtcdError::WatchError("the server closed the stream".to_owned())),
    }
}

/// Returns by how much a lease may fall short of `ttl`, given the `remaining` seconds that a lookup
/// reported. Fails if the lease was not extended during the `elapsed` time before that response.
pub(super) fn shortfall(
    ttl: Duration,
    remaining: i64,
    elapsed: Duration,
) -> Result<Duration, BackendError> {
    let Some(remaining) = u64::try_from(remaining).ok().filter(|seconds| *seconds <= MAX_TTL)
    else {
        return Err(BackendError::unknown("etcd did not report the remaining TTL of the lease"));
    };
    // A new leader adds its election timeout, which the next keep-alive takes away again.
    let shortfall = ttl.saturating_sub(Duration::from_secs(remaining));
    if shortfall > elapsed + RESOLUTION { Err(not_extended()) } else { Ok(shortfall) }
}

pub(super) fn not_extended() -> BackendError {
    BackendError::unknown(
        "the gRPC proxy did not extend the lease (it cannot reach the leader, or etcd 3.7 with \
         authentication rejects its keep-alives; connect to the members directly)",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_never_proves_more_than_the_ttl() {
        let seconds = |remaining| {
            let result = shortfall(Duration::from_secs(10), remaining, Duration::from_millis(1100));
            result.ok().map(|shortfall| shortfall.as_secs())
        };
        assert_eq!([11, 10, 9, 8].map(seconds), [Some(0), Some(0), Some(1), Some(2)]);
        assert_eq!(seconds(7), None, "the last keep-alive preceded the request");
        assert_eq!(seconds(-1), None, "the lease has expired");
        assert_eq!(seconds(i64::MAX / 1_000_000_000), None, "the member is not the leader");
    }
}
