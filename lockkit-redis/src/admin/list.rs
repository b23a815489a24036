//! Lists the held keys page by page, with `SCAN`.

use std::time::Duration;

use lockkit_core::{Cursor, Error, Key, Page, Result};

use super::scan::scan_page;
use crate::client::node::Node;
use crate::contender::redlock::RedlockBackend;
use crate::contender::single::SinglePrimaryBackend;
use crate::error::BackendError;
use crate::format::namespace::Namespace;

/// The decoded form of a listing's [`Cursor`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Position {
    /// The index of the server being scanned.
    server: usize,
    /// The number of servers that have been scanned completely.
    completed: usize,
    /// The current server's `SCAN` cursor. Zero starts a scan.
    scan_cursor: u64,
}

impl Position {
    fn parse(from: Option<&Cursor>) -> Result<Self> {
        let Some(from) = from else { return Ok(Self::default()) };
        let text = std::str::from_utf8(from.as_bytes()).unwrap_or_default();
        let mut numbers = text.split(' ').map(|part| part.parse::<u64>().ok());
        let mut next_number = || numbers.next().flatten();
        let position = (next_number(), next_number(), next_number());
        let (Some(server), Some(completed), Some(scan_cursor)) = position else {
            return Err(Error::configuration(
                "invalid cursor: it does not come from a Redis key listing",
            ));
        };
        let to_usize = |n| usize::try_from(n).unwrap_or(usize::MAX);
        Ok(Self { server: to_usize(server), completed: to_usize(completed), scan_cursor })
    }

    fn cursor(self) -> Cursor {
        Cursor::new(format!("{} {} {}", self.server, self.completed, self.scan_cursor))
    }

    /// The next position, given the cursor that `SCAN` returned.
    fn after(self, scan_cursor: u64) -> Self {
        match scan_cursor {
            0 => Self {
                server: self.server.saturating_add(1),
                completed: self.completed + 1,
                scan_cursor,
            },
            _ => Self { scan_cursor, ..self },
        }
    }
}

/// Returns one page of keys and the next `SCAN` cursor, which is zero after the last page.
async fn scan(
    node: &Node,
    namespace: &Namespace,
    name_prefix: &str,
    position: Position,
    timeout: Duration,
) -> Result<(Vec<Key>, u64), BackendError> {
    let pattern = namespace.pattern(name_prefix);
    let (stored, next) = scan_page(node, &pattern, position.scan_cursor, timeout).await?;
    let keys = stored.iter().filter_map(|stored| namespace.name_of(stored));
    let mut keys: Vec<_> = keys.filter(|key| key.as_str().starts_with(name_prefix)).collect();
    keys.sort_unstable();
    keys.dedup();
    Ok((keys, next))
}

impl SinglePrimaryBackend {
    pub(crate) async fn list(&self, name_prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let position = Position::parse(from)?;
        let mut nodes = self.client.topology.primaries().await?;
        // The cursor stores an index, so the order must be the same for every page.
        nodes.sort_by_cached_key(|node| node.address().to_string());
        let Some(node) = nodes.get(position.server) else { return Ok(Page::default()) };
        let scanned =
            scan(node, &self.namespace, name_prefix, position, self.core.op_timeout()).await;
        let (keys, scan_cursor) =
            scanned.inspect_err(|_| self.client.topology.mark_suspect(node))?;
        let next = position.after(scan_cursor);
        Ok(Page::new(keys, (next.server < nodes.len()).then(|| next.cursor())))
    }
}

impl RedlockBackend {
    /// Scans just enough instances to intersect every majority, which finds every held key.
    pub(crate) async fn list(&self, name_prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let required = self.instances.len() - self.majority() + 1;
        let (mut position, mut failed) = (Position::parse(from)?, Vec::new());
        while let Some(instance) = self.instances.get(position.server) {
            match scan(
                &instance.node,
                &self.namespace,
                name_prefix,
                position,
                self.core.op_timeout(),
            )
            .await
            {
                Ok((keys, scan_cursor)) => {
                    let next = position.after(scan_cursor);
                    return Ok(Page::new(keys, (next.completed < required).then(|| next.cursor())));
                }
                Err(error) => failed.push((position.server, error)),
            }
            position = Position {
                server: position.server + 1,
                completed: position.completed,
                scan_cursor: 0,
            };
        }
        Err(self.quorum_error(&failed, required))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_round_trip() {
        let position = Position { server: 2, completed: 1, scan_cursor: u64::MAX };
        assert_eq!(Position::parse(Some(&position.cursor())).unwrap(), position);
        assert_eq!(Position::parse(None).unwrap(), Position::default());
        assert!(Position::parse(Some(&Cursor::new("a\0"))).is_err());
        assert_eq!(position.after(0), Position { server: 3, completed: 2, scan_cursor: 0 });
    }
}
