//! Builds and parses the paths of lock nodes and claim nodes.
//!
//! **Do not change this format.** Mutual exclusion with other lockkit versions and with Curator
//! depends on it. A lock is the node `root/prefix + encoded key`; see [`super::raw`] for unencoded
//! keys. Each claim is a child whose name holds the claim token as a UUID, its mode, and the sequence
//! number `N` that the server appends:
//!
//! | claim | [`Layout::Lock`] | [`Layout::ReadWrite`] |
//! | --- | --- | --- |
//! | exclusive | `_c_UUID-lock-N` | `_c_UUID-__WRIT__N` |
//! | shared | `_c_UUID-read-lock-N` | `_c_UUID-__READ__N` |
//! | permit of 3 | `_c_UUID-permit-3-lock-N` | `_c_UUID-permit-3-__WRIT__N` |
//!
//! Curator's mutex sorts by the text after the last `lock-`, so it treats every name of
//! [`Layout::Lock`] as an exclusive claim.

use lockkit_core::{Claim, Error, Key, Mode, Prefix, Result, Token, encoding};

use super::raw::RawNames;
use crate::config::Layout;

/// Not a valid escape sequence, so no encoded key ends with it.
pub(super) const WATERMARK_SUFFIX: &str = "%watermark";

/// Maps keys to paths under a client's root and prefix.
#[derive(Debug, Clone)]
pub(crate) struct Namespace {
    /// The part of a lock's path that precedes the encoded key.
    path_prefix: String,
    layout: Layout,
}

impl Namespace {
    /// `root` has no trailing slash, and is empty for the server's root.
    pub(crate) fn new(root: &str, prefix: &Prefix, layout: Layout) -> Result<Self> {
        let parts: Vec<_> = prefix.as_str().split('/').collect();
        if parts[..parts.len() - 1].contains(&"") {
            return Err(Error::configuration(
                "option `prefix` contains an empty path segment; use, for example, `prefix=locks/`",
            ));
        }
        // Dots in the last segment need no escaping: an encoded key follows, so the node's name
        // cannot be `.` or `..`.
        let encode = |part: &&str| match part.contains(|c| c != '.') {
            true => encoding::encode(part).into_owned(),
            false => (*part).to_owned(),
        };
        let (last, parents) = parts.split_last().map_or(("", &parts[..]), |(l, f)| (*l, f));
        let parents = parents.iter().map(|part| format!("{}/", encoding::encode(part)));
        let path_prefix = format!("{root}/{}{}", parents.collect::<String>(), encode(&last));
        Ok(Self { path_prefix, layout })
    }

    /// The path of the lock node for the encoded `key`.
    pub(crate) fn lock_path(&self, key: &Key) -> String {
        format!("{}{}", self.path_prefix, encoding::encode(key.as_str()))
    }

    /// Maps unencoded names to paths under the same root and prefix.
    pub(crate) fn raw(&self) -> RawNames<'_> {
        RawNames::new(&self.path_prefix)
    }

    /// The path of the node whose children record the watermark `name`.
    pub(crate) fn watermark_path(&self, name: &Key) -> String {
        format!("{}{}{WATERMARK_SUFFIX}", self.path_prefix, name.encoded())
    }

    /// Decodes the name of a watermark from the name of its node.
    pub(crate) fn watermark_name(&self, child: &str) -> Option<Key> {
        Key::new(self.key(child.strip_suffix(WATERMARK_SUFFIX)?)?).ok()
    }

    /// The parent path of all lock nodes, which is empty for the server's root.
    pub(crate) fn parent(&self) -> &str {
        self.path_prefix.rsplit_once('/').map_or("", |(parent, _)| parent)
    }

    /// The path of [`parent`](Self::parent) in a request, which is never empty.
    pub(crate) fn parent_node(&self) -> &str {
        if self.parent().is_empty() { "/" } else { self.parent() }
    }

    /// Decodes the key from the name of a lock node.
    pub(crate) fn key(&self, child: &str) -> Option<String> {
        let name_prefix =
            self.path_prefix.rsplit_once('/').map_or("", |(_, name_prefix)| name_prefix);
        encoding::decode(child.strip_prefix(name_prefix)?)
    }

    pub(crate) fn claim_paths(&self, lock: String, claim: &Claim) -> ClaimPaths {
        ClaimPaths::new(lock, self.layout, claim.token, claim.mode)
    }
}

/// The paths that one claim uses.
#[derive(Debug, Clone)]
pub(crate) struct ClaimPaths {
    /// The path of the lock node.
    pub(crate) lock: String,
    /// The path of the claim's node, without the sequence number.
    pub(crate) node_prefix: String,
    /// `_c_UUID-`, which starts the name of every node of this claim, in any session.
    token_prefix: String,
}

impl ClaimPaths {
    fn new(lock: String, layout: Layout, token: Token, mode: Mode) -> Self {
        let token_prefix = token_prefix(token);
        let mode_tag = match mode {
            Mode::Shared if layout == Layout::Lock => "read-".to_owned(),
            Mode::Permit { limit } => format!("permit-{limit}-"),
            _ => String::new(),
        };
        let marker = match (layout, mode) {
            (Layout::Lock, _) => "lock-",
            (Layout::ReadWrite, Mode::Shared) => "__READ__",
            (Layout::ReadWrite, _) => "__WRIT__",
        };
        let node_prefix = format!("{lock}/{token_prefix}{mode_tag}{marker}");
        Self { lock, node_prefix, token_prefix }
    }

    /// Whether a child of the lock node belongs to this claim.
    pub(crate) fn owns(&self, child: &str) -> bool {
        child.starts_with(&self.token_prefix)
    }

    /// The path of a child of the lock node.
    pub(crate) fn path(&self, child: &str) -> String {
        format!("{}/{child}", self.lock)
    }
}

/// Curator's prefix for node names that start with a UUID.
const PROTECTED_PREFIX: &str = "_c_";

/// The length of a UUID with its hyphens.
const UUID_LEN: usize = 36;

fn token_prefix(token: Token) -> String {
    let t = token.to_string();
    let a = &t[..8];
    let b = &t[8..12];
    let c = &t[12..16];
    let d = &t[16..20];
    let e = &t[20..];
    format!("{PROTECTED_PREFIX}{a}-{b}-{c}-{d}-{e}-")
}

/// The fields encoded in the name of a claim's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParsedName {
    pub(crate) mode: Mode,
    pub(crate) sequence: i32,
    pub(crate) token: Option<Token>,
}

/// Splits the name of a sequential node into the part that its creator chose and its number.
pub(super) fn split_sequence(child: &str) -> Option<(&str, i32)> {
    let digits = child.bytes().rev().take_while(u8::is_ascii_digit).count();
    // The sequence number has at least ten characters, including any minus sign.
    let split = child.len() - digits;
    let split = if child[..split].ends_with("--") || child[..split].ends_with("_-") {
        split - 1
    } else {
        split
    };
    let (head, sequence) = child.split_at(split);
    Some((head, (sequence.len() >= 10).then(|| sequence.parse().ok()).flatten()?))
}

/// Parses the name of a lock node's child, or returns `None` if it is not a claim. Also accepts
/// kazoo's markers, `__lock__` and `__rlock__`.
pub(crate) fn parse(child: &str) -> Option<ParsedName> {
    let (head, sequence) = split_sequence(child)?;
    let token = parse_token(head);
    let mode = if let Some(head) = head.strip_suffix("lock-") {
        if !(head.is_empty() || head.ends_with('-')) {
            return None;
        }
        if head.ends_with("-read-") { Mode::Shared } else { permit_or_exclusive(head) }
    } else if head.ends_with("__READ__") || head.ends_with("__rlock__") {
        Mode::Shared
    } else if let Some(head) = head.strip_suffix("__WRIT__") {
        permit_or_exclusive(head)
    } else if head.ends_with("__lock__") {
        Mode::Exclusive
    } else {
        return None;
    };
    Some(ParsedName { mode, sequence, token })
}

/// Parses a trailing `-permit-LIMIT-`. A name without one is exclusive.
fn permit_or_exclusive(head: &str) -> Mode {
    let limit = head.strip_suffix('-').and_then(|head| head.rsplit_once("-permit-"));
    let limit = limit.and_then(|(_, limit)| limit.parse().ok());
    limit.map_or(Mode::Exclusive, |limit| Mode::Permit { limit })
}

pub(super) fn parse_token(head: &str) -> Option<Token> {
    let uuid = head.strip_prefix(PROTECTED_PREFIX)?.get(..UUID_LEN)?;
    uuid.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use proptest::prelude::*;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";
    const TOKEN_PREFIX: &str = "_c_01234567-89ab-cdef-0123-456789abcdef-";

    fn permits(limit: u32) -> Mode {
        Mode::Permit { limit: NonZeroU32::new(limit).unwrap() }
    }

    fn namespace(root: &str, prefix: &str) -> Result<Namespace> {
        Namespace::new(root, &Prefix::new(prefix)?, Layout::Lock)
    }

    /// Do not change these paths: released versions use them.
    #[test]
    fn golden_paths() {
        for (root, prefix, key, path) in [
            ("", "lockkit:", "order:lock:1001", "/lockkit:order:lock:1001"),
            ("/app/x", "", "order:lock:1001", "/app/x/order:lock:1001"),
            ("", "locks/", "a/b", "/locks/a%2Fb"),
            ("", "a b/../c", ".", "/a%20b/%2E%2E/c%2E"),
            ("", ".", "..", "/.%2E%2E"),
            ("/r", "", "zookeeper", "/r/zookeeper"),
        ] {
            let key = Key::new(key).unwrap();
            assert_eq!(namespace(root, prefix).unwrap().lock_path(&key), path);
        }
        let keys = namespace("/r", "x/y:").unwrap();
        assert_eq!(keys.key("y:a%2Fb").as_deref(), Some("a/b"));
        assert_eq!((keys.key("a"), keys.key("y:a b")), (None, None));
        assert_eq!(namespace("", "lockkit:").unwrap().parent(), "");
        assert_eq!(namespace("/app", "x/y:").unwrap().parent(), "/app/x");
        for invalid in ["/", "a//b", "/a"] {
            assert!(namespace("", invalid).unwrap_err().to_string().contains("prefix=locks/"));
        }
    }

    /// Do not change these names: Curator and released versions parse them.
    #[test]
    fn golden_names() {
        let token = TOKEN.parse().unwrap();
        for (layout, mode, name) in [
            (Layout::Lock, Mode::Exclusive, "lock-"),
            (Layout::Lock, Mode::Shared, "read-lock-"),
            (Layout::Lock, permits(3), "permit-3-lock-"),
            (Layout::ReadWrite, Mode::Exclusive, "__WRIT__"),
            (Layout::ReadWrite, Mode::Shared, "__READ__"),
            (Layout::ReadWrite, permits(3), "permit-3-__WRIT__"),
        ] {
            let paths = ClaimPaths::new("/a".to_owned(), layout, token, mode);
            assert_eq!(paths.node_prefix, format!("/a/{TOKEN_PREFIX}{name}"));
            for (sequence, written) in
                [(7, "0000000007"), (i32::MIN, "-2147483648"), (-7, "-000000007")]
            {
                let child = format!("{TOKEN_PREFIX}{name}{written}");
                assert!(paths.owns(&child));
                assert_eq!(
                    parse(&child),
                    Some(ParsedName { mode, sequence, token: Some(token) }),
                    "{child}"
                );
            }
        }
    }

    #[test]
    fn parses_claims_of_other_libraries_and_ignores_unrelated_nodes() {
        let uuid = TOKEN;
        for (name, mode) in [
            ("lock-0000000001".to_owned(), Mode::Exclusive),
            (format!("{uuid}__lock__0000000001"), Mode::Exclusive),
            (format!("{uuid}__rlock__0000000001"), Mode::Shared),
            ("latch-lock-0000000001".to_owned(), Mode::Exclusive),
        ] {
            assert_eq!(parse(&name), Some(ParsedName { mode, sequence: 1, token: None }), "{name}");
        }
        for name in [
            "config-1",
            "",
            "lock-",
            "lock-1",
            "0000000001",
            "x0000000001",
            "é",
            "block-0000000001",
        ] {
            assert_eq!(parse(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(name in any::<String>(), sequence in any::<u64>()) {
            let _ = (parse(&name), parse(&format!("{name}{sequence}")), parse(&format!("{name}-{sequence}")));
        }
    }
}
