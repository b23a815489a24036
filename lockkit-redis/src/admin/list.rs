//! Lists the held keys page by page, with `SCAN`.

use lockkit_core::{Cursor, Deadline, Error, Key, Result};

use super::scan::scan_page;
use crate::client::node::Node;
use crate::error::BackendError;
use crate::format::namespace::Namespace;

/// The decoded form of a listing's [`Cursor`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The index of the server being scanned.
    pub(super) server: usize,
    /// The number of servers that have been scanned completely.
    pub(super) completed: usize,
    /// The current server's `SCAN` cursor. Zero starts a scan.
    scan_cursor: u64,
}

impl Position {
    pub(super) fn parse(from: Option<&Cursor>) -> Result<Self> {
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

    pub(super) fn cursor(self) -> Cursor {
        Cursor::new(format!("{} {} {}", self.server, self.completed, self.scan_cursor))
    }

    /// The start of the next server, after the current one has failed.
    pub(super) fn skip_server(self) -> Self {
        Self { server: self.server + 1, scan_cursor: 0, ..self }
    }

    /// The next position, given the cursor that `SCAN` returned.
    pub(super) fn after(self, scan_cursor: u64) -> Self {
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
pub(super) async fn scan(
    node: &Node,
    namespace: &Namespace,
    name_prefix: &str,
    position: Position,
    deadline: Deadline,
) -> Result<(Vec<Key>, u64), BackendError> {
    let pattern = namespace.pattern(name_prefix);
    let (stored, next) = scan_page(node, &pattern, position.scan_cursor, deadline).await?;
    let keys = stored.iter().filter_map(|stored| namespace.name_of(stored));
    let mut keys: Vec<_> = keys.filter(|key| key.as_str().starts_with(name_prefix)).collect();
    keys.sort_unstable();
    keys.dedup();
    Ok((keys, next))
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
