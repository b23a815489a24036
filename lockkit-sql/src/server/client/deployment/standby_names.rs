//! Interprets `synchronous_standby_names`.
//!
//! `pg_stat_replication` hides `sync_state` from ordinary users. They can read this setting and the
//! name of each standby, which together determine `sync_state`.

/// Whether every standby is synchronous or a member of the quorum. `connected` has the names of
/// the connected standbys; the names of the `disconnected` ones are unknown.
pub(super) fn covers(setting: &str, connected: &[&str], disconnected: usize) -> bool {
    // The server has validated the syntax: `[FIRST | ANY] count (names)`, or only the names.
    let (method, list) = match setting.split_once('(') {
        Some((method, list)) if !method.contains('"') => (method.to_ascii_lowercase(), list),
        _ => (String::new(), setting),
    };
    let names = parse_names(list);
    let is_listed = |name: &str| names.iter().any(|n| n == "*" || n.eq_ignore_ascii_case(name));
    let capacity = if !method.contains("any") {
        // Further standbys are only potentially synchronous.
        method.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(1)
    } else if is_listed("*") {
        usize::MAX
    } else {
        names.len().max(connected.len())
    };
    !names.is_empty()
        && connected.iter().all(|name| is_listed(name))
        && connected.len() + disconnected <= capacity
}

/// Splits a list of names that may be double-quoted.
fn parse_names(list: &str) -> Vec<String> {
    let (mut names, mut name, mut quoted) = (Vec::new(), String::new(), false);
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
                covers(setting, connected, disconnected),
                covered,
                "{setting} {connected:?}"
            );
        }
    }
}
