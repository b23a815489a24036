//! Parses env files.
//!
//! Docker reads each line literally, whereas shells and dotenv libraries support comments and
//! values that span lines. This parser reads both dialects. It expands neither variables nor
//! escape sequences, because passwords contain `$` and `\`.
//!
//! `dotenvy` is not used, because it expands `$` and quotes invalid text, which may be a secret, in
//! its errors.
//!
//! A quoted value can span lines, and another program's value can continue after ` \`. If that
//! would hide a `LOCKKIT_` line that takes effect in Docker, lockkit warns and reads the file line
//! by line. A quote that is not closed at the end of a line or before a comment is part of the
//! value.

use std::collections::BTreeMap;
use std::fmt;

const QUOTES: [char; 3] = ['"', '\'', '`'];

/// The prefix of the variables that lockkit uses.
const PREFIX: &str = "LOCKKIT_";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Value<'a> {
    /// The value without its quotes and comment.
    pub(super) text: String,
    /// The rest of the line after the `=`, without quotes if they enclose all of it.
    pub(super) literal: &'a str,
    /// Whether it starts with a single quote, in which no dialect expands variables.
    is_single_quoted: bool,
}

impl<'a> Value<'a> {
    /// `rest` is the rest of the line after the `=`.
    fn new(text: String, rest: &'a str) -> Self {
        let rest = rest.trim();
        Self { text, literal: unquoted(rest), is_single_quoted: rest.starts_with('\'') }
    }

    /// Whether a shell would expand a `$NAME` in the variable `name`, and so select another store.
    /// Credentials are exempt, because passwords contain `$` and do not select the store.
    pub(super) fn has_bare_variable(&self, name: &str) -> bool {
        let (address, query) = self.text.split_once('?').unwrap_or((&self.text, ""));
        let after_login = address.rsplit('@').take(1);
        let parameters = query.split('&').filter(|parameter| {
            parameter.split_once('=').is_none_or(|(name, _)| !name.ends_with("password"))
        });
        let mut after_dollars =
            after_login.chain(parameters).flat_map(|part| part.split('$').skip(1));
        name.starts_with(PREFIX)
            && !self.is_single_quoted
            && after_dollars
                .any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_'))
    }
}

/// Has only line numbers, because any text of the file may be a secret.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Error {
    NotAnAssignment {
        line: usize,
    },
    /// The dialects disagree on whether `line` belongs to the value that begins on line `start`.
    Ambiguous {
        start: usize,
        line: usize,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAnAssignment { line } => write!(f, "line {line} is not NAME=value"),
            Self::Ambiguous { start, line } => write!(
                f,
                "line {line} may set a {PREFIX} variable or continue the value on line {start}, \
                 so the file is read line by line; to set the variable, move it above line \
                 {start}, or else end that value with a closing quote on a line of its own"
            ),
        }
    }
}

/// Returns the variables of a file whose lines end with `\n`. The last assignment of a name wins.
pub(super) fn parse(text: &str) -> Result<BTreeMap<&str, Value<'_>>, Error> {
    let lines: Vec<_> = lines(text).collect();
    let literal_settings = literal_settings(&lines);
    let mut variables = BTreeMap::new();
    let mut next = 0;
    while let Some(line) = lines.get(next) {
        next += 1;
        if is_ignored(line) {
            continue;
        }
        let start = next;
        let (name, rest) = assignment(line).ok_or(Error::NotAnAssignment { line: start })?;
        let (text, continuation_lines) = value(name, rest, &lines[start..]);
        next += continuation_lines;
        if let Some(&line) = literal_settings.values().find(|n| (start + 1..=next).contains(n)) {
            return Err(Error::Ambiguous { start, line });
        }
        variables.insert(name, Value::new(text, rest));
    }
    Ok(variables)
}

/// Reads each line as one assignment, like Docker and lockkit 0.1.0. Use it for an
/// [ambiguous](Error::Ambiguous) file, so that all versions select the same store.
pub(super) fn parse_line_by_line(text: &str) -> BTreeMap<&str, Value<'_>> {
    let assignments = lines(text).filter(|line| !is_ignored(line)).filter_map(assignment);
    let read = |(name, rest)| (name, Value::new(value(name, rest, &[]).0, rest));
    assignments.map(read).collect()
}

/// Concatenated files have a byte order mark at the start of each part.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(|line| line.trim_start_matches('\u{feff}').trim())
}

/// Returns the number of the line that sets each of lockkit's variables if the file is read line by
/// line. The result is empty if the file is not valid in that dialect.
fn literal_settings<'a>(lines: &[&'a str]) -> BTreeMap<&'a str, usize> {
    let numbered = lines.iter().zip(1..).filter(|(line, _)| !is_ignored(line));
    let names: Option<BTreeMap<_, _>> =
        numbered.map(|(line, number)| Some((assignment(line)?.0, number))).collect();
    names.into_iter().flatten().filter(|(name, _)| name.starts_with(PREFIX)).collect()
}

/// Whether `line` is empty, a comment, or `export NAME` without a value.
fn is_ignored(line: &str) -> bool {
    line.is_empty() || line.starts_with('#') || exported(line).is_some_and(is_name)
}

fn exported(text: &str) -> Option<&str> {
    text.trim_end().strip_prefix("export")?.strip_prefix([' ', '\t']).map(str::trim)
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// Splits `[export] NAME=rest`.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.split_once('=')?;
    let name = exported(name).unwrap_or(name).trim();
    is_name(name).then_some((name, rest))
}

/// Reads the value that begins with `rest`. Also returns how many `following` lines belong to it.
fn value(name: &str, rest: &str, following: &[&str]) -> (String, usize) {
    quoted(rest.trim(), following)
        // In a URL or path, a backslash is an ordinary character.
        .or_else(|| continued(rest.trim(), following).filter(|_| !name.starts_with(PREFIX)))
        .unwrap_or_else(|| (unquoted(without_comment(rest).trim()).to_owned(), 0))
}

/// Reads a quoted value. Returns `None` unless the closing quote ends a line or precedes a comment:
/// in Docker's dialect, a password may begin with a quote.
fn quoted(first: &str, following: &[&str]) -> Option<(String, usize)> {
    let quote = first.chars().next().filter(|c| QUOTES.contains(c))?;
    let mut text = String::new();
    for (index, line) in [first.strip_prefix(quote)?].iter().chain(following).enumerate() {
        let Some((inside, after)) = split_at_closing_quote(line, quote) else {
            text.extend([line, "\n"]);
            continue;
        };
        let is_comment = after.starts_with(char::is_whitespace) && after.trim().starts_with('#');
        return (after.is_empty() || is_comment).then(|| (text + inside, index));
    }
    None
}

fn split_at_closing_quote(line: &str, quote: char) -> Option<(&str, &str)> {
    let mut chars = line.char_indices();
    while let Some((at, c)) = chars.next() {
        if c == quote {
            return Some((&line[..at], chars.as_str()));
        }
        if c == '\\' && quote == '"' {
            chars.next();
        }
    }
    None
}

/// Reads a value whose lines end with a backslash. A Windows path or a password may also end with
/// one, so it continues onto an assignment only if white space precedes it.
fn continued(first: &str, following: &[&str]) -> Option<(String, usize)> {
    let mut text = String::new();
    let mut line = first;
    let mut count = 0;
    while let (Some(start), Some(next)) = (line.strip_suffix('\\'), following.get(count)) {
        let stands_alone = is_ignored(next) || assignment(next).is_some();
        if without_comment(line) != line || (stands_alone && !start.ends_with([' ', '\t'])) {
            break;
        }
        text.push_str(start);
        (line, count) = (next, count + 1);
    }
    (count > 0).then(|| (text + line, count))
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

fn unquoted(value: &str) -> &str {
    let strip = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    strip('"').or_else(|| strip('\'')).unwrap_or(value)
}
