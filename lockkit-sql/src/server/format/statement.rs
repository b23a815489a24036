//! Statements with named placeholders, translated for one dialect.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lockkit_core::Key;
use sqlx::AssertSqlSafe;

use super::dialect::{Dialect, WRITABLE, on_primary};
use super::hex;

/// A parameter value. Only integers, bytes and ASCII are used, so character sets and collations
/// have no effect.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Value<'a> {
    Int(i64),
    Bytes(&'a [u8]),
    /// Digits, letters, spaces and semicolons, for a text column.
    Ascii(&'a str),
}

/// The name of a placeholder, and its value.
pub(crate) type Binding<'a> = (&'static str, Value<'a>);
pub(crate) type Bindings<'a> = &'a [Binding<'a>];

/// Binds the placeholder `key`.
pub(crate) fn bind_key(key: &Key) -> Binding<'_> {
    ("key", Value::Bytes(key.as_str().as_bytes()))
}

/// The part of a MySQL response that shows whether a statement has written anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteEvidence {
    /// The count of affected rows. It does not suit an upsert, which also counts an unchanged row.
    AffectedRows,
    /// A value of `LAST_INSERT_ID(expression)` other than zero.
    InsertId,
    /// A row with a value other than zero in this column.
    Column(usize),
}

/// A statement and its placeholders.
#[derive(Debug, Clone)]
pub(crate) struct Statement {
    dialect: Dialect,
    /// The SQL with the dialect's placeholders, `$1` or `?`.
    prepared: Arc<str>,
    /// The placeholder names, in binding order.
    order: Vec<&'static str>,
    /// Each SQL fragment and the placeholder that follows it.
    parts: Vec<(String, Option<&'static str>)>,
    unguarded: Option<Box<Self>>,
    /// Whether the server may prepare and cache the statement.
    is_reusable: bool,
    was_used: Arc<AtomicBool>,
    /// See [`confirmed`](Self::confirmed).
    pub(crate) needs_confirmation: bool,
    pub(crate) write_evidence: WriteEvidence,
    /// See [`on_row_of_key`](Self::on_row_of_key).
    writes_row: bool,
    /// See [`not_idempotent`](Self::not_idempotent).
    pub(crate) is_idempotent: bool,
}

impl Statement {
    /// Parses `text`, in which `{name}` is a placeholder if `names` contains `name`.
    pub(crate) fn new(dialect: Dialect, text: &str, names: &[&'static str]) -> Self {
        let mut prepared = String::new();
        let mut order = Vec::new();
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, name, after)) = next_placeholder(rest, names) {
            prepared.push_str(before);
            match dialect {
                Dialect::Postgres => {
                    let index =
                        order.iter().position(|known| *known == name).unwrap_or_else(|| {
                            order.push(name);
                            order.len() - 1
                        });
                    let _ = write!(prepared, "${}", index + 1);
                }
                Dialect::MySql => {
                    order.push(name);
                    prepared.push('?');
                }
            }
            parts.push((before.to_owned(), Some(name)));
            rest = after;
        }
        prepared.push_str(rest);
        parts.push((rest.to_owned(), None));
        if dialect == Dialect::Postgres && (text.starts_with("SELECT") || text.starts_with("WITH"))
        {
            prepared = on_primary(prepared);
        }
        let unguarded = text
            .contains(WRITABLE)
            .then(|| Box::new(Self::new(dialect, &text.replace(WRITABLE, "1"), names)));
        Self {
            dialect,
            prepared: prepared.into(),
            order,
            parts,
            unguarded,
            is_reusable: true,
            was_used: Arc::default(),
            needs_confirmation: false,
            write_evidence: WriteEvidence::AffectedRows,
            writes_row: false,
            is_idempotent: true,
        }
    }

    /// Marks a write to the row that the placeholder `key` names, which waits if that row is
    /// [locked](crate::server::locked_rows).
    pub(crate) fn on_row_of_key(self) -> Self {
        Self { writes_row: true, ..self }
    }

    /// The key of a statement [on its row](Self::on_row_of_key).
    pub(crate) fn written_key<'a>(&self, args: Bindings<'a>) -> Option<&'a [u8]> {
        match find(args, "key") {
            Some(Value::Bytes(key)) if self.writes_row => Some(key),
            _ => None,
        }
    }

    /// Marks a write whose second copy may match no row, because the first has changed it. If the client
    /// has to repeat such a write, a copy that fails or changes nothing leaves the outcome unknown.
    pub(crate) fn not_idempotent(self) -> Self {
        Self { is_idempotent: false, ..self }
    }

    /// Sets how to recognize that the statement has written nothing, and so needs no confirmation.
    pub(crate) fn with_evidence(self, write_evidence: WriteEvidence) -> Self {
        Self { write_evidence, ..self }
    }

    /// Marks a write that grants or extends a claim, or changes a watermark. It succeeds only if its
    /// commit is [confirmed](crate::server::driver::confirmation). In MySQL, only such a statement
    /// returns the value of `LAST_INSERT_ID(expression)`.
    pub(crate) fn confirmed(self) -> Self {
        Self { needs_confirmation: true, ..self }
    }

    /// A statement without placeholders that is sent only once. Values in `text` must be encoded as
    /// digits, in decimal or hex.
    pub(crate) fn unprepared(dialect: Dialect, text: &str) -> Self {
        let mut statement = Self { is_reusable: false, ..Self::new(dialect, text, &[]) };
        if let Some(unguarded) = &mut statement.unguarded {
            unguarded.is_reusable = false;
        }
        statement
    }

    /// Records a use of the statement, and returns whether that use should be prepared. The first one
    /// is not, because preparing costs a round trip, and a short-lived client has no second use.
    pub(crate) fn record_use(&self) -> bool {
        // Read first, so that threads do not contend for the cache line.
        let was_used = self.was_used.load(Ordering::Relaxed);
        if !was_used {
            self.was_used.store(true, Ordering::Relaxed);
        }
        was_used && self.is_reusable
    }

    /// This statement without its [`WRITABLE`], if it has one.
    pub(crate) fn unguarded(&self) -> Option<&Self> {
        self.unguarded.as_deref()
    }

    /// Safe from injection: the only external input in the SQL is a validated table name.
    pub(crate) fn sql(&self) -> AssertSqlSafe<Arc<str>> {
        AssertSqlSafe(Arc::clone(&self.prepared))
    }

    /// The values in binding order. A missing value is null.
    pub(crate) fn values<'a>(
        &'a self,
        args: Bindings<'a>,
    ) -> impl Iterator<Item = Option<Value<'a>>> + 'a {
        self.order.iter().map(|name| find(args, name))
    }

    /// The SQL with inlined values. See [`literal`] for why it is safe from injection.
    pub(crate) fn with_literals(&self, args: Bindings<'_>) -> AssertSqlSafe<String> {
        let mut text = String::with_capacity(self.prepared.len() + 128);
        for (before, name) in &self.parts {
            text.push_str(before);
            if let Some(name) = name {
                text.push_str(&literal(self.dialect, find(args, name)));
            }
        }
        AssertSqlSafe(text)
    }
}

fn next_placeholder<'t>(
    text: &'t str,
    names: &[&'static str],
) -> Option<(&'t str, &'static str, &'t str)> {
    let start = text.find('{')?;
    let end = start + text[start..].find('}')?;
    let name = names.iter().find(|name| **name == &text[start + 1..end])?;
    Some((&text[..start], name, &text[end + 1..]))
}

fn find<'a>(args: Bindings<'a>, name: &str) -> Option<Value<'a>> {
    args.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
}

/// A literal never contains a quote or backslash from the value, so it is safe under any
/// string-escaping setting.
pub(crate) fn literal(dialect: Dialect, value: Option<Value<'_>>) -> String {
    match (value, dialect) {
        (None, _) => "NULL".to_owned(),
        (Some(Value::Bytes(bytes)), _) => hex::literal(dialect, bytes),
        (Some(Value::Int(n)), Dialect::Postgres) => format!("({n})::bigint"),
        (Some(Value::Int(n)), Dialect::MySql) => format!("({n})"),
        (Some(Value::Ascii(ascii)), Dialect::Postgres) => {
            let is_allowed = |c: &char| c.is_ascii_alphanumeric() || " ;".contains(*c);
            format!("'{}'::text", ascii.chars().filter(is_allowed).collect::<String>())
        }
        (Some(Value::Ascii(ascii)), Dialect::MySql) => hex::literal(dialect, ascii.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "f({key}, {n}::bigint) AND {key} > {other}";

    #[test]
    fn placeholders_use_the_syntax_of_each_dialect() {
        let pg = Statement::new(Dialect::Postgres, TEXT, &["key", "n"]);
        assert_eq!(&*pg.prepared, "f($1, $2::bigint) AND $1 > {other}");
        assert_eq!(pg.order, ["key", "n"]);
        let mysql = Statement::new(Dialect::MySql, TEXT, &["key", "n"]);
        assert_eq!(&*mysql.prepared, "f(?, ?::bigint) AND ? > {other}");
        assert_eq!(mysql.order, ["key", "n", "key"]);
    }

    #[test]
    fn inlined_values_cannot_inject_sql() {
        let pg = Statement::new(Dialect::Postgres, "{a} {b} {c} {d}", &["a", "b", "c", "d"]);
        let args = [
            ("a", Value::Bytes(b"'; \\\0\xff")),
            ("b", Value::Ascii("x'); DROP--")),
            ("c", Value::Int(-7)),
        ];
        let AssertSqlSafe(text) = pg.with_literals(&args);
        assert_eq!(text, "decode('273b205c00ff', 'hex') 'x; DROP'::text (-7)::bigint NULL");
        let mysql = Statement::new(Dialect::MySql, "{a} {b} {c} {d}", &["a", "b", "c", "d"]);
        let AssertSqlSafe(text) = mysql.with_literals(&args);
        assert_eq!(text, "X'273b205c00ff' X'7827293b2044524f502d2d' (-7) NULL");
    }

    #[test]
    fn a_reusable_statement_is_prepared_from_its_second_use() {
        let reusable = Statement::new(Dialect::MySql, TEXT, &["key"]);
        assert_eq!([(); 3].map(|()| reusable.record_use()), [false, true, true]);
        let retried = Statement::unprepared(Dialect::MySql, "DO 0; DO 1");
        assert_eq!([(); 2].map(|()| retried.record_use()), [false, false]);
    }
}
