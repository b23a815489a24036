//! A batch of statements for a session, and the condition under which it has succeeded.

use crate::server::driver::connection::QueryResult;

/// Statements that are sent together, in one round trip.
#[derive(Debug)]
pub(crate) struct StatementBatch {
    pub(crate) text: String,
    pub(crate) condition: SuccessCondition,
    pub(crate) needs_confirmation: bool,
}

#[derive(Debug)]
pub(crate) enum SuccessCondition {
    /// Any result that is not an error.
    Always,
    /// The first value is a positive number.
    Positive,
    /// Exactly this many rows were returned.
    RowCount(usize),
    /// At least one row was affected.
    Written,
    /// The first value equals this text.
    Text(String),
}

impl StatementBatch {
    pub(crate) fn new(text: impl Into<String>, condition: SuccessCondition) -> Self {
        Self { text: text.into(), condition, needs_confirmation: false }
    }

    /// A batch that succeeds unless it returns an error.
    pub(crate) fn unconditional(text: impl Into<String>) -> Self {
        Self::new(text, SuccessCondition::Always)
    }

    /// See [`Statement::confirmed`](crate::server::format::statement::Statement::confirmed).
    pub(crate) fn confirmed(self) -> Self {
        Self { needs_confirmation: true, ..self }
    }
}

impl SuccessCondition {
    pub(crate) fn is_met_by(&self, result: &QueryResult) -> bool {
        match self {
            Self::Always => true,
            Self::Positive => result.number() > 0,
            Self::RowCount(count) => result.rows.len() == *count,
            Self::Written => result.affected > 0,
            Self::Text(text) => {
                result.rows.first().and_then(|row| row.ascii(0).ok()).as_ref() == Some(text)
            }
        }
    }
}
