//! Examples and seeded properties of the parser. `PROPTEST_RNG_SEED` and `PROPTEST_CASES` override
//! the seed and the number of cases.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::has_bare_variable;
use super::parser::parse;

/// Returns the URL, or the number of the line that is refused.
fn url(text: &str) -> Result<Option<&str>, usize> {
    let mut variables = parse(text).map_err(|(line, _)| line)?;
    Ok(variables.remove("LOCKKIT_URL").map(|value| value.text))
}

#[test]
fn only_the_last_assignment_of_each_lockkit_variable_is_read() {
    let text = "A=1\nLOCKKIT_A=1\n export\tLOCKKIT_B = 'x y'\nLOCKKIT_C=\nLOCKKIT_A=2";
    let read = parse(text).unwrap();
    let entries: Vec<_> = read.iter().map(|(name, v)| format!("{name}:{}", v.text)).collect();
    assert_eq!(entries, ["LOCKKIT_A:2", "LOCKKIT_B:x y", "LOCKKIT_C:"]);
}

#[test]
fn a_comment_needs_white_space_before_it() {
    for (written, value) in [
        ("a # prod", "a"),
        ("a\t#prod", "a"),
        ("a # see https://wiki or ops@example.com", "a"),
        ("a # in C:\\", "a"),
        ("a # Gr\u{fffd}e", "a"),
        (" # unset", ""),
        ("'a # b' # it's \"c\"", "a # b"),
        (r#""a" # or "b""#, "a"),
        ("rediss://h/#insecure # dev", "rediss://h/#insecure"),
        ("redis://:a#b@h", "redis://:a#b@h"),
        ("redis://:a #b@h", "redis://:a #b@h"),
        ("sqlite:/job #1/locks.db", "sqlite:/job #1/locks.db"),
        (r#""$a\n\"b""#, r#"$a\n\"b"#),
    ] {
        assert_eq!(url(&format!("LOCKKIT_URL={written}\n")), Ok(Some(value)), "{written}");
    }
}

#[test]
fn other_lines_are_skipped() {
    for other in [
        "DEBUG",
        "set -a",
        "[section]",
        "=2",
        "K=\u{fffd}",
        "# LOCKKIT_URL=b",
        "; LOCKKIT_URL=b",
        "LOCKKIT_URL",
        "export LOCKKIT_URL",
        "export LOCKKIT_URL LOCKKIT_CONFIG",
        "if [ \"$LOCKKIT_URL\" = b ]; then",
        "echo ${LOCKKIT_URL}",
        "OLD_LOCKKIT_URL=b",
        "COMMAND=env LOCKKIT_URL=b job",
        "K=\"a b\nc\"",
        "# docker run \\",
        "K=\"\nYWJ=\n\"",
        "K=-a \\\n  -b",
        // In Docker's files, quotes and backslashes are ordinary characters.
        "K=\"a",
        "K='a",
        "K=\"C:\\dir\\\"",
        "K=C:\\dir\\",
    ] {
        let text = format!("{other}\nLOCKKIT_URL=a\nL=\"#b\"\nM='c'\n{other}");
        assert_eq!(url(&text), Ok(Some("a")), "{other}");
    }
}

#[test]
fn a_lockkit_line_inside_another_value_is_refused() {
    for text in [
        "K=\"a\nLOCKKIT_URL=a\nB=b\"",
        "K='a\\\nLOCKKIT_URL=a\nb c' # comment",
        "K=`a\nLOCKKIT_URL=a\n`",
        "K=\"{\\\"a\\\"\nLOCKKIT_URL=\\\"a\\\"\n}\"",
        "K=-a \\\n  LOCKKIT_URL=a \\\n  -b",
    ] {
        assert_eq!(url(text), Err(2), "{text}");
    }
}

#[test]
fn a_malformed_lockkit_line_is_refused() {
    for line in [
        "LOCKKIT_URL: a",
        "set LOCKKIT_URL=a",
        "unset LOCKKIT_URL",
        ": ${LOCKKIT_URL:=a}",
        "\u{200b}LOCKKIT_URL=a",
        "LOCKKIT_URL=\"a",
        "LOCKKIT_URL=\"a\nb\"",
        "LOCKKIT_URL=\"a\"b\"",
        "LOCKKIT_URL=sqlite:Zo\u{fffd}.db",
    ] {
        assert_eq!(url(&format!("A=1\n{line}")), Err(2), "{line}");
    }
}

/// The parts from which other programs' lines are assembled.
const FRAGMENTS: &[&str] = &[
    "K=", "a", "\"", "'", "`", "\\", " \\", "#", " #", "=", " ", "\t", "\n", "$", "é", "\u{a0}",
    "\u{feff}", "export ",
];

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn other_lines_do_not_change_the_url(
        value in "[a-z]{2,8}://[a-z0-9:@/?&=#$%é]{1,30}",
        quote in select(&["", "\"", "'"][..]),
        comment in "( # [ -~]{0,12})?",
        other in prop::collection::vec(select(FRAGMENTS), 0..20),
    ) {
        let own = format!("LOCKKIT_URL={quote}{value}{quote}{comment}");
        let other = other.concat();
        let at_top = format!("{own}\n{other}");
        prop_assert_eq!(url(&at_top), Ok(Some(&*value)));

        let escaped = other.replace('\\', "\\\\").replace('"', "\\\"").replace(['\'', '`'], "");
        let after_value = format!("K=\"{escaped}\n\"\n{own}");
        prop_assert_eq!(url(&after_value), Ok(Some(&*value)));
    }
}

#[test]
fn a_dollar_in_a_password_is_not_a_variable() {
    assert!(!has_bare_variable("redis://app:pa$word@host?sentinel_password=pa$word"));
    assert!(has_bare_variable("redis://app:secret@$HOST"));
    assert!(has_bare_variable("redis://host?prefix=$STAGE"));
}
