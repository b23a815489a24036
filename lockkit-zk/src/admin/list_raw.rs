//! Lists the held keys of a client with `names=raw`, whose lock nodes form a tree.

use std::collections::BTreeMap;

use lockkit_core::{Cursor, Key, Page};
use zookeeper_client::Error as ZkError;

use super::list::PAGE_SIZE;
use crate::error::{RequestResult, classify};
use crate::format::names;
use crate::format::raw::RawNames;
use crate::store::{Store, nodes};

impl Store {
    /// Visits the first [`PAGE_SIZE`] nodes whose tail is at least `from`, one level at a time.
    pub(super) async fn read_raw_page(&self, prefix: &str, from: &[u8]) -> RequestResult<Page> {
        let session = self.default_session().await?;
        let raw = self.namespace.raw();
        let mut walk = Walk { raw, prefix, from, nodes: BTreeMap::new() };
        let top = nodes::children(&session, self.namespace.parent_node()).await?;
        top.iter().filter_map(|child| raw.tail_of_child(child)).for_each(|tail| walk.add(tail));
        loop {
            let tails = walk.unvisited();
            if tails.is_empty() {
                return Ok(walk.into_page());
            }
            let paths: Vec<_> = tails.iter().map(|tail| raw.path(tail)).collect();
            // Pipeline the requests: the driver sends each one before it is awaited.
            let requests: Vec<_> =
                paths.iter().map(|path| session.zk.list_children(path)).collect();
            for ((tail, path), request) in tails.into_iter().zip(&paths).zip(requests) {
                match request.await {
                    Ok(children) => walk.visit(tail, &children),
                    // The tree may include the nodes of other applications.
                    Err(ZkError::NoNode | ZkError::NoAuth) => walk.visit(tail, &[]),
                    Err(error) => return Err(classify(path, error)),
                }
            }
        }
    }
}

/// The state of one page. A node sorts before its descendants, so the first nodes are final once
/// all of them have been visited.
struct Walk<'a> {
    raw: RawNames<'a>,
    prefix: &'a str,
    from: &'a [u8],
    /// Whether the node with each tail has claims, or `None` if it has not been visited.
    nodes: BTreeMap<String, Option<bool>>,
}

impl Walk<'_> {
    /// Adds a node if it or one of its descendants may belong on the page.
    fn add(&mut self, tail: &str) {
        let start = self.raw.tail(self.prefix);
        let is_ancestor = start.strip_prefix(tail).is_some_and(|rest| rest.starts_with('/'));
        // `0` is the byte after `/`, so all descendants sort before this.
        let reaches_cursor = [tail.as_bytes(), b"0"].concat().as_slice() > self.from;
        if (tail.starts_with(start) || is_ancestor) && reaches_cursor && self.raw.is_usable(tail) {
            self.nodes.insert(tail.to_owned(), None);
        }
    }

    fn visit(&mut self, tail: String, children: &[String]) {
        children.iter().for_each(|child| self.add(&format!("{tail}/{child}")));
        if tail.as_bytes() < self.from {
            // An earlier page covered the node itself.
            self.nodes.remove(&tail);
        } else {
            let held = children.iter().any(|child| names::parse(child).is_some());
            self.nodes.insert(tail, Some(held));
        }
    }

    fn unvisited(&self) -> Vec<String> {
        let first = self.nodes.iter().take(PAGE_SIZE);
        first.filter(|(_, held)| held.is_none()).map(|(tail, _)| tail.clone()).collect()
    }

    fn into_page(self) -> Page {
        let next = self.nodes.keys().nth(PAGE_SIZE).map(|tail| Cursor::new(tail.as_bytes()));
        let held = self.nodes.iter().take(PAGE_SIZE).filter(|(_, held)| **held == Some(true));
        let names = held.map(|(tail, _)| self.raw.name(tail, self.prefix));
        let keys = names.filter(|name| name.starts_with(self.prefix)).flat_map(Key::new);
        Page::new(keys.collect(), next)
    }
}
