//! Reads the `[export] LOCKKIT_NAME=value` lines of an env file, and skips all others.
//!
//! It expands neither variables nor escape sequences, because passwords contain `$` and `\`.
//! `dotenvy` is not used, because it expands `$`, fails on other programs' lines, and quotes invalid
//! text, which may be a secret, in its errors.

use std::collections::BTreeMap;
use std::path::Path;

const QUOTES: [char; 3] = ['"', '\'', '`'];

/// The prefix of the variables that lockkit uses.
const PREFIX: &str = "LOCKKIT_";

/// The variables whose value is the path of a file.
const PATH_VARIABLES: [&str; 2] = ["LOCKKIT_URL_FILE", "LOCKKIT_CONFIG"];

const MALFORMED: &str = "must be `[export] LOCKKIT_NAME=value`, on one line and with paired quotes";
const NOT_UTF8: &str = "is not valid UTF-8 text; save the file as UTF-8";
const AMBIGUOUS: &str =
    "may be part of the value above it; to set the variable, move it to the top of the file";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Value<'a> {
    /// The value without its quotes and comment.
    pub(super) text: &'a str,
    /// Whether it is in single quotes, in which no program expands variables.
    pub(super) is_single_quoted: bool,
}

/// The number of a line and its problem. It has no text of the file, which may be a secret.
pub(super) type Error = (usize, &'static str);

/// Reads a file whose lines end with `\n`. The last assignment of a name wins.
pub(super) fn parse(text: &str) -> Result<BTreeMap<&str, Value<'_>>, Error> {
    let mut variables = BTreeMap::new();
    let mut line_end = 0;
    // Shells and dotenv libraries let a value span lines, but Docker does not. A line that starts
    // before this offset sets a variable only for some programs.
    let mut value_end = 0;
    for (line, number) in text.split_inclusive('\n').zip(1..) {
        let is_in_value = line_end < value_end;
        line_end += line.len();
        let is_comment = line.trim_start().starts_with(['#', ';']);
        let is_continued = line.trim_end().ends_with(" \\") || line.trim_end().ends_with("\t\\");
        // A comment can be a part of a continued value, but cannot begin one.
        if is_continued && (is_in_value || !is_comment) {
            value_end = value_end.max(line_end + 1);
        }
        if is_comment {
            continue;
        }

        let (left, rest) = line.split_once('=').unwrap_or((line, ""));
        let start = line_end - rest.trim_start().len();
        if start < line_end
            && let Some(inside) = quoted(&text[start..])
        {
            value_end = value_end.max(start + inside.len());
        }

        let name = match left.split_whitespace().collect::<Vec<_>>()[..] {
            [name] | ["export", name] if is_name(name) => name,
            // Skipping `set LOCKKIT_MIGRATE_FROM=…` would silently select other locks.
            _ if may_set_variable(left, line.contains('=')) => return Err((number, MALFORMED)),
            _ => continue,
        };
        if !name.starts_with(PREFIX) || !line.contains('=') {
            continue;
        }
        if is_in_value {
            return Err((number, AMBIGUOUS));
        }
        variables.insert(name, value(name, rest).map_err(|problem| (number, problem))?);
    }
    Ok(variables)
}

/// Whether a line may change one of lockkit's variables in another program's syntax. `left` is its text
/// before any `=`.
fn may_set_variable(left: &str, has_equals_sign: bool) -> bool {
    if !has_equals_sign && left.split_whitespace().next() == Some("export") {
        return false;
    }

    left.match_indices(PREFIX).any(|(at, _)| {
        let before = &left[..at];
        // `${LOCKKIT_URL:=…}` is an assignment.
        let is_read = before.ends_with('$') || (before.ends_with("${") && !has_equals_sign);
        !is_read
    })
}

fn is_name(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// Reads the value of the variable `name` from the `rest` of its line.
fn value<'a>(name: &str, rest: &'a str) -> Result<Value<'a>, &'static str> {
    let written = rest.trim();
    let text = if written.starts_with(QUOTES) {
        quoted(written).ok_or(MALFORMED)?
    } else if PATH_VARIABLES.contains(&name) && Path::new(written).exists() {
        // A path may contain ` #`, so an existing file takes precedence over a comment.
        written
    } else {
        without_comment(rest).trim()
    };
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err(NOT_UTF8);
    }
    Ok(Value { text, is_single_quoted: written.starts_with('\'') })
}

/// Returns what is inside the quotes with which `text` begins. Returns `None` unless the closing
/// quote ends a line or precedes a comment: in Docker's files, a password may begin with a quote.
fn quoted(text: &str) -> Option<&str> {
    let mut chars = text.char_indices();
    let (_, quote) = chars.next().filter(|(_, c)| QUOTES.contains(c))?;
    while let Some((at, c)) = chars.next() {
        if c == quote {
            let after = chars.as_str().lines().next().unwrap_or_default();
            let is_comment =
                after.starts_with(char::is_whitespace) && after.trim().starts_with('#');
            return (after.trim().is_empty() || is_comment).then(|| &text[1..at]);
        }
        if c == '\\' && quote == '"' {
            chars.next();
        }
    }
    None
}

/// Removes a comment, which begins with white space and `#`. In `pass #word@host` and
/// `/job #1/locks.db` the value continues, and truncating it would select another store.
fn without_comment(text: &str) -> &str {
    let starts_comment = |at: &usize| {
        let mut word = text[*at..].chars().take_while(|c| !c.is_whitespace());
        text[..*at].ends_with(char::is_whitespace) && !word.any(|c| matches!(c, '@' | '/'))
    };
    text.match_indices('#').map(|(at, _)| at).find(starts_comment).map_or(text, |at| &text[..at])
}
