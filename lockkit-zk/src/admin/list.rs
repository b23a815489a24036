//! Lists the keys that are held.

use lockkit_core::Page;

use crate::error::RequestResult;
use crate::format::queue;
use crate::store::{Store, nodes};

/// The number of locks checked per page. ZooKeeper has no pagination, so every page fetches the
/// names of all locks.
pub(super) const PAGE_SIZE: usize = 100;

impl Store {
    pub(super) async fn read_page(&self, prefix: &str, from: &[u8]) -> RequestResult<Page> {
        let session = self.default_session().await?;
        let parent = self.namespace.parent();
        let nodes = nodes::children(&session, self.namespace.parent_node()).await?;
        let in_range = |name: &String| name.starts_with(prefix) && name.as_bytes() >= from;
        let keys_and_nodes =
            nodes.into_iter().filter_map(|node| Some((self.namespace.key(&node)?, node)));
        let mut locks: Vec<_> = keys_and_nodes.filter(|(name, _)| in_range(name)).collect();
        locks.sort_unstable();
        locks.truncate(PAGE_SIZE);
        let paths: Vec<_> = locks.iter().map(|(_, node)| format!("{parent}/{node}")).collect();
        // Pipeline the requests: the driver sends each one before it is awaited.
        let requests: Vec<_> = paths.iter().map(|path| session.zk.list_children(path)).collect();
        let mut entries = Vec::new();
        for (((name, _), path), request) in locks.into_iter().zip(&paths).zip(requests) {
            // A lock node is not deleted immediately after the last release, so check its children.
            let children = nodes::empty_if_missing(path, request.await)?;
            let held = !queue::parse_claims(children).is_empty();
            entries.push((name, held));
        }
        Ok(Page::in_order(entries, PAGE_SIZE))
    }
}
