//! Fault trials: the holder is killed, or holds the key for longer than its TTL.

use std::time::Duration;

use lockkit_measure::{ExclusionChecker, Violations};

use crate::process::{Peer, Process};
use crate::work::{LockEvent, Sample, Work};

/// The TTL of every peer (lock implementation) in these trials.
pub const TTL: Duration = Duration::from_secs(3);

/// How long the key is held, in seconds, unless the holder is killed.
pub const HOLD: f64 = 7.5;

/// The number of crash trials per peer.
pub const CRASH_TRIALS: usize = 3;

/// The result of a trial with one holder and one waiter.
#[derive(Debug)]
pub struct Trial {
    /// Seconds between the two grants, if the waiter acquired while the holder was still working.
    pub overlap_after: Option<f64>,
    /// Seconds from the holder's release or crash until the waiter acquired.
    pub after: Option<f64>,
    /// Whether the holder's release reported that the lock was lost.
    pub loss_reported: bool,
    pub fenced: bool,
    pub faults: Violations,
}

/// Starts the holder and the waiter of a [`trial`].
pub async fn start_workers(peer: Peer) -> (Process, Process) {
    let workers = tokio::try_join!(peer.start(TTL), peer.start(TTL));
    workers.unwrap_or_else(|error| panic!("failed to start {}: {error}", peer.name))
}

/// Lets `waiter` wait for a key while `holder` is killed or holds it past its TTL.
pub async fn trial(mut holder: Process, mut waiter: Process, key: usize, kill: bool) -> Trial {
    holder.send(&Work::claim(key, HOLD)).await;
    let first: LockEvent = holder.receive().await;
    waiter.send(&Work::claim(key, 0.0)).await;
    let (end, loss_reported) = if kill {
        // Let the waiter start waiting before the holder is killed.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let end = LockEvent::now(None);
        holder.kill().await;
        (end, false)
    } else {
        let end = holder.receive().await;
        let sample: Sample = holder.receive().await;
        (end, sample.lost > 0)
    };
    let second = tokio::time::timeout(TTL * 2, waiter.receive::<LockEvent>()).await.ok();
    let witness = ExclusionChecker::default();
    witness.enter(first.fence);
    let overlapping = second.as_ref().filter(|second| second.at < end.at);
    if overlapping.is_none() {
        witness.leave();
    }
    if let Some(second) = &second {
        witness.enter(second.fence);
    }
    Trial {
        overlap_after: overlapping.map(|second| second.at - first.at),
        after: second.as_ref().map(|second| second.at - end.at),
        loss_reported,
        fenced: first.fence.is_some(),
        faults: witness.faults(),
    }
}
