//! Interprets `synchronous_standby_names`.
//!
//! `pg_stat_replication` hides `sync_state` from ordinary users. They can read this setting and the
//! name of each standby, which together determine `sync_state`.

#[derive(Debug)]
pub(super) struct StandbyNames {
    names: Vec<String>,
    /// The number of acknowledgements that a commit waits for.
    count: usize,
    /// Whether any of the listed standbys may send them, rather than the first ones.
    is_quorum: bool,
}

impl StandbyNames {
    pub(super) fn parse(setting: &str) -> Self {
        // The server has validated the syntax: `[FIRST | ANY] count (names)`, or only the names.
        let (method, list) = match setting.split_once('(') {
            Some((method, list)) if !method.contains('"') => (method.to_ascii_lowercase(), list),
            _ => (String::new(), setting),
        };
        let count = method.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(1);
        Self { names: parse_names(list), count, is_quorum: method.contains("any") }
    }

    /// Whether the list contains `name` itself.
    pub(super) fn has(&self, name: &str) -> bool {
        self.names.iter().any(|listed| listed.eq_ignore_ascii_case(name))
    }

    /// Whether a reader of the WAL with this `name` may acknowledge commits.
    pub(super) fn admits(&self, name: &str) -> bool {
        self.has("*") || self.has(name)
    }

    /// Whether the list admits a name that is not among `names`.
    pub(super) fn admits_more_than(&self, names: &[&str]) -> bool {
        self.names.iter().any(|listed| !names.iter().any(|name| listed.eq_ignore_ascii_case(name)))
    }

    /// Whether this many admitted readers are enough to complete a commit.
    pub(super) fn is_satisfied_by(&self, readers: usize) -> bool {
        readers >= self.count
    }

    /// Whether every standby is synchronous or a member of the quorum. `connected` has the names of
    /// the connected standbys; the names of the `disconnected` ones are unknown.
    pub(super) fn covers(&self, connected: &[&str], disconnected: usize) -> bool {
        let capacity = if !self.is_quorum {
            // Further standbys are only potentially synchronous.
            self.count
        } else if self.has("*") {
            usize::MAX
        } else {
            self.names.len().max(connected.len())
        };
        !self.names.is_empty()
            && connected.iter().all(|name| self.admits(name))
            && connected.len() + disconnected <= capacity
    }
}

/// Splits a list of names that may be double-quoted.
fn parse_names(list: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut name = String::new();
    let mut quoted = false;
    let mut chars = list.chars().chain([',']).peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => name.push('"'),
            '"' => quoted = !quoted,
            _ if quoted || !(c.is_ascii_whitespace() || ",)".contains(c)) => name.push(c),
            _ if name.is_empty() => {}
            _ => names.push(std::mem::take(&mut name)),
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_the_setting() {
        for (setting, connected, disconnected, covered) in [
            ("", &["a"][..], 0, false),
            ("", &[], 1, false),
            ("A", &["a"], 0, true),
            ("a", &["b"], 0, false),
            ("a", &[], 1, true),
            ("a", &["a"], 1, false),
            ("a, b", &["a", "b"], 0, false),
            ("*", &["a", "b"], 0, false),
            ("2(a,b)", &["a", "b"], 0, true),
            ("FIRST 2 (*)", &["a", "b"], 0, true),
            ("any 1 (a, b)", &["a"], 1, true),
            ("ANY 1 (a, b)", &["a", "b"], 1, false),
            ("ANY 1 (a, b)", &["a", "c"], 0, false),
            (r#""any 2 (x, ""y"")""#, &[r#"any 2 (x, "y")"#], 0, true),
        ] {
            assert_eq!(
                StandbyNames::parse(setting).covers(connected, disconnected),
                covered,
                "{setting} {connected:?}"
            );
        }
    }
}
