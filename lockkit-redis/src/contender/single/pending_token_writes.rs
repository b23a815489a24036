//! Writes fencing tokens into claims shortly after the grant.
//!
//! The fast path creates a claim with `SET` before its fencing token is known, but inspection and
//! forced release need the token in the stored value. The write is deferred, so that short-lived
//! claims avoid its cost.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Token};

use crate::client::Client;
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::format::scripts;

pub(crate) const FENCE_WRITE_DELAY: Duration = Duration::from_millis(10);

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

    /// Removes and returns the writes that are due. Returns `None` if none is scheduled, and the
    /// task must then stop.
    fn take_due(&self) -> Option<Vec<(Token, FenceWrite)>> {
        let mut pending = self.pending.lock();
        pending.running = !pending.writes.is_empty();
        let now = BootInstant::now();
        let due = pending.writes.extract_if(|_, write| now >= write.granted + FENCE_WRITE_DELAY);
        let due = due.collect();
        pending.running.then_some(due)
    }
}

async fn run(writes: Weak<DeferredFenceWrites>) {
    loop {
        tokio::time::sleep(FENCE_WRITE_DELAY).await;
        let Some(writes) = writes.upgrade() else { return };
        let Some(due) = writes.take_due() else { return };
        let client = &writes.client;
        let deadline = client.core.background_deadline();
        let send = |(token, write): (Token, FenceWrite)| async move {
            let request = write.request(token);
            // If this write fails, the first renewal stores the fencing token.
            let _ = client.call(write.slot, ConnectionRole::Background, &request, deadline).await;
        };
        join_all(due.into_iter().map(send)).await;
    }
}
