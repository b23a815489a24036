//! Writes fencing tokens into claims shortly after the grant.
//!
//! The fast path creates a claim with `SET` before its fencing token is known, but inspection and
//! forced release need the token in the stored value. The write is deferred, so that short-lived
//! claims avoid its cost.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Token};

use crate::client::Client;
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::format::scripts;

pub(crate) const FENCE_WRITE_DELAY: Duration = Duration::from_millis(10);

/// A write in flight needs more memory than a held lock, and a burst of grants can outpace the writes.
const MAX_CONCURRENT_WRITES: usize = 512;

/// The claims whose fencing tokens have not been stored yet.
pub(crate) struct DeferredFenceWrites {
    client: Arc<Client>,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    writes: HashMap<Token, FenceWrite, BuildHasherDefault<TokenHasher>>,
    /// Whether the writer task is running.
    running: bool,
}

/// Claim tokens are random and generated locally, so their first eight bytes are a sufficient hash.
#[derive(Debug, Default)]
struct TokenHasher(u64);

impl Hasher for TokenHasher {
    fn write(&mut self, bytes: &[u8]) {
        if let Some(first) = bytes.first_chunk() {
            self.0 = u64::from_ne_bytes(*first);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Debug)]
pub(crate) struct FenceWrite {
    pub(crate) granted: BootInstant,
    pub(crate) slot: u16,
    pub(crate) base: Arc<[u8]>,
    pub(crate) fence: u64,
}

impl FenceWrite {
    fn request(&self, token: Token) -> Request {
        Request::Script {
            script: &scripts::RECORD_FENCE,
            keys: vec![self.base.to_vec()],
            args: vec![token.to_string().into(), self.fence.to_string().into()],
        }
    }
}

impl DeferredFenceWrites {
    pub(crate) fn new(client: Arc<Client>) -> Arc<Self> {
        Arc::new(Self { client, pending: Mutex::default() })
    }

    /// Schedules `write`. Must be called in the context of the background runtime.
    pub(crate) fn add(self: &Arc<Self>, token: Token, write: FenceWrite) {
        let mut pending = self.pending.lock();
        pending.writes.insert(token, write);
        if !std::mem::replace(&mut pending.running, true) {
            drop(pending);
            tokio::spawn(run(Arc::downgrade(self)));
        }
    }

    /// Cancels the write for a claim that is being released or detached. Returns whether it was still
    /// scheduled.
    pub(crate) fn remove(&self, token: Token) -> bool {
        self.pending.lock().writes.remove(&token).is_some()
    }

    /// Returns the claims whose writes are due. Returns `None` if none is scheduled, and the task must
    /// then stop.
    fn due(&self) -> Option<Vec<Token>> {
        let mut pending = self.pending.lock();
        pending.running = !pending.writes.is_empty();
        let now = BootInstant::now();
        let due = pending.writes.iter().filter(|(_, w)| now >= w.granted + FENCE_WRITE_DELAY);
        pending.running.then(|| due.map(|(token, _)| *token).collect())
    }

    /// Sends the write of a claim, unless it has been cancelled while it waited for its turn.
    async fn send(&self, token: Token) {
        let Some(write) = self.pending.lock().writes.remove(&token) else { return };
        let request = write.request(token);
        let deadline = self.client.core.background_deadline();
        // If this write fails, the first renewal stores the fencing token.
        let _ = self.client.call(write.slot, ConnectionRole::Background, &request, deadline).await;
    }
}

async fn run(writes: Weak<DeferredFenceWrites>) {
    loop {
        tokio::time::sleep(FENCE_WRITE_DELAY).await;
        let Some(writes) = writes.upgrade() else { return };
        let Some(due) = writes.due() else { return };
        stream::iter(due)
            .for_each_concurrent(MAX_CONCURRENT_WRITES, |token| writes.send(token))
            .await;
    }
}
