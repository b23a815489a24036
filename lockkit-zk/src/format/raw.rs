//! Maps unencoded names (`names=raw`) to paths, in which each slash adds a level.
//!
//! A path is the client's root and prefix, followed by the name. If those end with a slash, `a/b`
//! and `/a/b` are the same lock. All of a client's state is therefore keyed by path, not by name.

use lockkit_core::{Error, Key, Result};

use super::foreign::Recipe;
use super::names::{self, WATERMARK_SUFFIX};

/// The raw names under one root and prefix. A *tail* is the part of a path that follows them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawNames<'a> {
    path_prefix: &'a str,
}

impl<'a> RawNames<'a> {
    pub(super) fn new(path_prefix: &'a str) -> Self {
        Self { path_prefix }
    }

    /// The path of the lock node for `key`, or the reason why it cannot be stored.
    pub(crate) fn lock_path(self, key: &Key) -> Result<String> {
        let tail = self.tail(key.as_str());
        match self.find_problem(tail) {
            Some(reason) => Err(Error::configuration(format!(
                "cannot store `{}` in ZooKeeper with `names=raw`: {reason}",
                key.redacted()
            ))),
            None => Ok(self.path(tail)),
        }
    }

    pub(crate) fn path(self, tail: &str) -> String {
        format!("{}{tail}", self.path_prefix)
    }

    /// The tail of a name, or the start of a tail for the start of a name.
    pub(crate) fn tail(self, name: &str) -> &str {
        if self.path_prefix.ends_with('/') { name.strip_prefix('/').unwrap_or(name) } else { name }
    }

    /// The name with this tail, spelled like `start`, the start of a name. If that is empty, only a
    /// name with several segments has a leading slash.
    pub(crate) fn name(self, tail: &str, start: &str) -> String {
        let wants_slash =
            if start.is_empty() { tail.contains('/') } else { start.starts_with('/') };
        let is_absolute = self.path_prefix.ends_with('/') && wants_slash;
        if is_absolute { format!("/{tail}") } else { tail.to_owned() }
    }

    /// The tail of a child of the node under which the client stores its locks.
    pub(crate) fn tail_of_child(self, child: &str) -> Option<&str> {
        child.strip_prefix(self.last_segment())
    }

    /// Whether a lock can be stored at `tail` or below it.
    pub(crate) fn is_usable(self, tail: &str) -> bool {
        self.find_problem(tail).is_none()
    }

    /// The part of the prefix that is in the same segment as the start of a name.
    fn last_segment(self) -> &'a str {
        self.path_prefix.rsplit_once('/').map_or("", |(_, last)| last)
    }

    fn find_problem(self, tail: &str) -> Option<String> {
        if let Some(c) = tail.chars().find(|c| is_illegal(*c)) {
            return Some(format!("paths cannot contain the character U+{:04X}", u32::from(c)));
        }
        let path = self.path(tail);
        if path.split('/').nth(1) == Some("zookeeper") {
            return Some("`/zookeeper` is reserved for the server".to_owned());
        }
        let parent_len = self.path_prefix.len() - self.last_segment().len();
        path[parent_len..].split('/').find_map(find_problem_in_segment)
    }
}

/// The server rejects these. It checks UTF-16 code units, so that includes everything above U+FFFF.
fn is_illegal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

fn find_problem_in_segment(segment: &str) -> Option<String> {
    let looks_like_claim = names::parse(segment).is_some()
        || names::parse_token(segment).is_some()
        || Recipe::of(segment).is_some();
    let problem = match segment {
        "" => return Some("paths cannot have an empty segment or end with a slash".to_owned()),
        "." | ".." => "is not allowed in a path",
        _ if looks_like_claim => "looks like the node of a claim on its parent",
        _ if segment.ends_with(WATERMARK_SUFFIX) || segment.starts_with("lockkit-probe") => {
            "is reserved for lockkit's own nodes"
        }
        _ => return None,
    };
    Some(format!("the segment `{segment}` {problem}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn path(path_prefix: &str, name: &str) -> Result<String> {
        RawNames::new(path_prefix).lock_path(&Key::new(name)?)
    }

    /// Do not change these paths: other libraries use them.
    #[test]
    fn golden_paths() {
        for (path_prefix, name, expected) in [
            ("/", "/locks/orders/42", "/locks/orders/42"),
            ("/", "/mylock", "/mylock"),
            ("/", "jobs/nightly", "/jobs/nightly"),
            ("/", "order:{42}", "/order:{42}"),
            ("/app/", "/a/b c", "/app/a/b c"),
            ("/app/", "zookeeper", "/app/zookeeper"),
            ("/lockkit:", "a/b", "/lockkit:a/b"),
            ("/lockkit:", "/a/b", "/lockkit:/a/b"),
        ] {
            assert_eq!(path(path_prefix, name).unwrap(), expected);
        }
    }

    proptest! {
        #[test]
        fn names_of_one_path_differ_only_in_a_leading_slash(
            path_prefix in "/(x/)?[.x]?",
            one in "[/.a]{1,4}",
            other in "[/.a]{1,4}",
        ) {
            if let Ok(stored) = path(&path_prefix, &one) {
                let names = RawNames::new(&path_prefix);
                prop_assert_eq!(&names.name(&stored[path_prefix.len()..], &one), &one);
                let differ_in_slash = one == format!("/{other}") || other == format!("/{one}");
                if let Ok(other_path) = path(&path_prefix, &other) {
                    let same = one == other || (path_prefix.ends_with('/') && differ_in_slash);
                    prop_assert_eq!(other_path == stored, same);
                }
            }
        }
    }
}
