//! Examples and seeded properties of the parser. `PROPTEST_RNG_SEED` and `PROPTEST_CASES` override
//! the seed and the number of cases.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::parser::{Error, parse};

fn url(text: &str) -> Option<String> {
    parse(text).unwrap().remove("LOCKKIT_URL").map(|value| value.text)
}

#[test]
fn each_line_is_a_variable() {
    let text = "# comment\n\nA=1\nexport B = 'x y'\nC=\"a=b#c\"\nD=\nexport A\n\u{feff}e.f-g=2";
    let read = parse(text).unwrap();
    let entries: Vec<_> = read.iter().map(|(name, v)| format!("{name}:{}", v.text)).collect();
    assert_eq!(entries, ["A:1", "B:x y", "C:a=b#c", "D:", "e.f-g:2"]);
    assert_eq!(parse("export\t=1").unwrap()["export"].text, "1");
    for (text, line) in [("redis://u:pw@h", 1), ("A=1\n=2", 2), ("A B=1", 1), ("A='1\n2'\n3", 3)] {
        assert_eq!(parse(text), Err(Error::NotAnAssignment { line }), "{text}");
    }
}

#[test]
fn a_comment_needs_white_space_before_it() {
    for (written, value) in [
        ("a # prod", "a"),
        ("a\t#prod", "a"),
        ("a # see https://wiki or ops@example.com", "a"),
        ("a # in C:\\", "a"),
        (" # unset", ""),
        ("'a # b' # it's \"c\"", "a # b"),
        (r#""a" # or "b""#, "a"),
        ("rediss://h/#insecure # dev", "rediss://h/#insecure"),
        ("redis://:a#b@h", "redis://:a#b@h"),
        ("redis://:a #b@h", "redis://:a #b@h"),
        ("sqlite:/job #1/locks.db", "sqlite:/job #1/locks.db"),
        (r#""$a\n"b""#, r#"$a\n"b"#),
    ] {
        assert_eq!(url(&format!("LOCKKIT_URL={written}\n")).unwrap(), value, "{written}");
    }
}

#[test]
fn a_line_inside_a_value_sets_nothing() {
    for other in [
        "K=\"a\nLOCKKIT_URL=hidden\n\"",
        "K='a\\\nLOCKKIT_URL=hidden\nb c' # comment",
        "K=`a\nLOCKKIT_URL=hidden\n`",
        "K=\"{\\\"a\\\"\nLOCKKIT_URL=\\\"hidden\\\"\n}\"",
        "K=-a \\\n  LOCKKIT_URL=hidden \\\n  -b",
    ] {
        assert_eq!(url(other), None, "{other}");
        assert_eq!(url(&format!("LOCKKIT_URL=a\n{other}")).unwrap(), "a", "{other}");
        assert_eq!(url(&format!("{other}\nLOCKKIT_URL=a")).unwrap(), "a", "{other}");
    }
}

#[test]
fn a_stray_quote_or_backslash_hides_nothing() {
    for other in ["K=\"a", "K='a", "K=\"C:\\dir\\\"", "K=C:\\dir\\"] {
        let text = format!("{other}\nLOCKKIT_URL=a\nL=\"b\"\nM='c'");
        assert_eq!(url(&text).unwrap(), "a", "{other}");
    }
}

#[test]
fn a_file_with_two_readings_is_detected() {
    let text = "A=\"a\nLOCKKIT_URL=a\nB=b\"";
    assert_eq!(parse(text), Err(Error::Ambiguous { start: 1, line: 2 }));
    assert_eq!(url(&format!("{text}\nLOCKKIT_URL=b")).unwrap(), "b");
}

/// The parser of lockkit 0.1.0.
fn released(text: &str) -> Option<BTreeMap<&str, &str>> {
    let lines = text.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#'));
    let variables = lines.map(|line| {
        let (name, value) = line.split_once('=')?;
        let name = name.strip_prefix("export ").unwrap_or(name).trim();
        let value = value.trim();
        let within = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
        let valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        valid.then_some((name, within('"').or_else(|| within('\'')).unwrap_or(value)))
    });
    variables.collect()
}

const LINES: &[&str] = &[
    "LOCKKIT_URL=redis://u:pw@h/0",
    "export LOCKKIT_URL='sqlite:/a b.db'",
    "LOCKKIT_URL=\"postgres://u:p$w@h/db?ttl=5s\" # prod",
    "LOCKKIT_CONFIG=/job #1/lockkit.toml",
    "KEY=\"-----BEGIN KEY-----\nYWJj==\n-----END KEY-----\"",
    "OPTS=-a \\\n  -b=c",
    "A=\"a",
    "B=b\"",
    "C='",
    "# comment",
    "",
];

const FRAGMENTS: &[&str] = &[
    "", "\"", "'", "`", "\\", " \\", "#", " #", " # ", "=", " ", "\t", "\n", "\r", "\0", "$", "@",
    "/", "é", "\u{a0}", "\u{feff}", "export ",
];

/// Realistic files in which a few characters are inserted, replaced or deleted.
fn mutated_file() -> impl Strategy<Value = String> {
    let edit = (any::<prop::sample::Index>(), 0..3_usize, select(FRAGMENTS));
    let lines = prop::collection::vec(select(LINES), 0..6);
    (lines, prop::collection::vec(edit, 0..5)).prop_map(|(lines, edits)| {
        let mut chars: Vec<_> = lines.join("\n").chars().collect();
        for (index, removed, fragment) in edits {
            let at = index.index(chars.len() + 1);
            chars.splice(at..chars.len().min(at + removed), fragment.chars());
        }
        chars.into_iter().collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn values_keep_their_released_meaning(text in mutated_file()) {
        let parsed = match parse(&text) {
            Err(Error::Ambiguous { .. }) => Ok(super::parser::parse_line_by_line(&text)),
            parsed => parsed,
        };
        match (released(&text), parsed) {
            (None, _) => {}
            (Some(_), Err(error)) => prop_assert!(false, "{}", error),
            (Some(old), Ok(new)) => {
                for (name, old) in old.iter().filter(|(name, _)| name.starts_with("LOCKKIT_")) {
                    prop_assert_eq!(new[name].literal, *old);
                    let was_valid_url = old.starts_with(char::is_alphabetic) && !old.contains('#');
                    if was_valid_url {
                        prop_assert_eq!(&new[name].text, old);
                    }
                }
            }
        }
    }

    #[test]
    fn unrelated_values_do_not_change_the_url(
        value in "[a-z]{2,8}://[a-z0-9:@/?&=#$%é]{1,30}",
        quote in select(&["", "\"", "'"][..]),
        comment in "( # [ -~]{0,12})?",
        other in mutated_file(),
        other_is_first: bool,
    ) {
        let other = other.replace('\\', "\\\\").replace('"', "\\\"");
        let mut parts =
            [format!("LOCKKIT_URL={quote}{value}{quote}{comment}"), format!("K=\"{other}\n\"")];
        parts.rotate_left(other_is_first.into());
        prop_assert_eq!(url(&parts.join("\n")), Some(value));
    }
}

#[test]
fn a_dollar_in_a_password_is_not_a_variable() {
    let is_variable = |url| {
        let text = format!("LOCKKIT_URL={url}");
        super::parser::parse(&text).unwrap()["LOCKKIT_URL"].has_bare_variable("LOCKKIT_URL")
    };
    assert!(!is_variable("redis://app:pa$word@host?sentinel_password=pa$word"));
    assert!(is_variable("redis://app:secret@$HOST"));
    assert!(is_variable("redis://host?prefix=$STAGE"));
}
