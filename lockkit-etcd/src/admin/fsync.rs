//! Detects `--unsafe-no-fsync`, with which a member commits entries without syncing its log.
//!
//! The API does not reveal the flag, but the member's metrics count both. They are read from the
//! client port, and only without TLS.

use std::time::Duration;

use lockkit_core::support::{Check, Finding, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::Endpoint;
use crate::shared::Shared;

const REQUEST: &[u8] = b"GET /metrics HTTP/1.0\r\n\r\n";
const MAX_RESPONSE_LEN: u64 = 1 << 20;

/// A member may count a commit just before its sync, but no further one until that has finished.
const WRITES: usize = 3;

#[derive(Debug, Clone, Copy)]
struct Counters {
    commits: u64,
    syncs: u64,
}

/// A request has failed or timed out, so another check may have a result.
struct Inconclusive;

impl Shared {
    pub(super) async fn check_fsync(&self, member: &Endpoint) -> Finding {
        // The metrics are large, and take several round trips on a new connection.
        let timeout = self.core.op_timeout().max(self.core.silence_limit());
        let syncs = || self.syncs_its_log(member, timeout);
        match member.syncs_its_log.get_or_try_init(syncs).await {
            Ok(is_synced) => {
                Finding::log_sync(*is_synced, "--unsafe-no-fsync", "`/metrics`, without TLS")
            }
            Err(Inconclusive) => {
                let cause = "the check of whether the server syncs its log did not complete";
                Finding::new(Check::NoFsync, Status::NotChecked, cause)
            }
        }
    }

    /// Returns `None` if the member does not serve its metrics to this client.
    async fn syncs_its_log(
        &self,
        member: &Endpoint,
        timeout: Duration,
    ) -> Result<Option<bool>, Inconclusive> {
        let Some(address) = &member.plain_address else { return Ok(None) };
        let read = async || {
            tokio::time::timeout(timeout, read_counters(address)).await.map_err(|_| Inconclusive)
        };
        let Some(mut before) = read().await? else { return Ok(None) };
        let mut unsynced = 0;
        // A follower may learn of a commit only with the next write.
        for _ in 0..WRITES * 2 {
            self.write_nothing(self.core.deadline(timeout)).await.map_err(|_| Inconclusive)?;
            let after = read().await?.ok_or(Inconclusive)?;
            if after.syncs != before.syncs {
                return Ok(Some(true));
            }
            unsynced += usize::from(after.commits > before.commits);
            if unsynced == WRITES {
                return Ok(Some(false));
            }
            before = after;
        }
        Err(Inconclusive)
    }
}

async fn read_counters(address: &str) -> Option<Counters> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(REQUEST).await.ok()?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_LEN).read_to_end(&mut response).await.ok()?;
    let metrics = String::from_utf8_lossy(&response);
    // Large values have an exponent.
    let count = |name: &str| {
        let parse = |line: &str| line.strip_prefix(name)?.trim().parse::<f64>().ok();
        metrics.lines().find_map(parse).map(|count| count as u64)
    };
    Some(Counters {
        commits: count("etcd_server_proposals_committed_total")?,
        syncs: count("etcd_disk_wal_fsync_duration_seconds_count")?,
    })
}
