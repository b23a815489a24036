//! Lists the keys that are held.

use lockkit_core::Page;

use crate::error::{RequestResult, classify};
use crate::format::queue;
use crate::session::Session;
use crate::store::{Store, nodes};

/// The number of locks checked per page. ZooKeeper has no pagination, so every page fetches the
/// names of all locks.
pub(super) const PAGE_SIZE: usize = 500;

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
        let held = have_claims(&session, &paths).await?;
        let entries = locks.into_iter().map(|(name, _)| name).zip(held).collect();
        Ok(Page::in_order(entries, PAGE_SIZE))
    }

    pub(super) async fn read_held(&self, locks: &[String]) -> RequestResult<Vec<bool>> {
        let session = self.default_session().await?;
        let parent = self.namespace.parent_node();
        // The server processes the listings after this request, so they include every earlier release.
        let synced = session.zk.sync(parent);
        let held = have_claims(&session, locks).await?;
        synced.await.map_err(|error| classify(parent, error))?;
        Ok(held)
    }
}

/// A lock node is not deleted immediately after the last release, so this checks its children.
async fn have_claims(session: &Session, locks: &[String]) -> RequestResult<Vec<bool>> {
    // Pipeline the requests: the driver sends each one before it is awaited.
    let requests: Vec<_> = locks.iter().map(|lock| session.zk.list_children(lock)).collect();
    let mut held = Vec::with_capacity(locks.len());
    for (lock, request) in locks.iter().zip(requests) {
        let children = nodes::empty_if_missing(lock, request.await)?;
        held.push(!queue::parse_claims(children).is_empty());
    }
    Ok(held)
}
