//! The notifiers for sharded channels, whose messages reach only the shard that owns their slot.

use std::sync::Arc;

use lockkit_core::Core;
use lockkit_core::support::{Mutex, OnDemand};

use super::source::Source;
use super::{Notifier, Subscription};
use crate::client::node::Node;

/// One notifier for each cluster node on which this client has sharded subscriptions.
pub(crate) struct ShardNotifiers {
    core: Core,
    source: Arc<Source>,
    notifiers: Mutex<Vec<(Arc<Node>, Notifier)>>,
}

impl ShardNotifiers {
    pub(crate) fn new(core: Core, source: Arc<Source>) -> Self {
        Self { core, source, notifiers: Mutex::default() }
    }

    /// Adds the sharded `channels` on `node` to `subscription`, or moves them there.
    pub(crate) fn extend(
        &self,
        subscription: &mut Subscription,
        node: &Arc<Node>,
        channels: &[Vec<u8>],
    ) {
        let mut notifiers = self.notifiers.lock();
        notifiers.retain(|(_, notifier)| notifier.subscribers.iter().any(OnDemand::is_running));
        let known = notifiers.iter().position(|(other, _)| Arc::ptr_eq(other, node));
        let index = known.unwrap_or_else(|| {
            let sources = vec![self.source.for_shard(node)];
            notifiers.push((Arc::clone(node), Notifier::new(self.core.clone(), sources, 1)));
            notifiers.len() - 1
        });
        let notifier = &notifiers[index].1;
        if !subscription.sharded.first().is_some_and(|old| old.belongs_to(notifier)) {
            subscription.sharded = notifier.register_all(channels, subscription);
        }
    }
}
