//! The loop that repeats statements while the database file is locked, or after it was replaced.

/// The files in which a successful result counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accept {
    /// Only the file at the configured path. Other clients cannot see a file that was deleted or
    /// replaced, so the statements are repeated in the new one.
    CurrentFile,
    /// Whichever file the connection has open.
    AnyFile,
}

/// Evaluates `$attempt`, which runs statements on the guard `$conn`, until
/// [`check_result`](super::dedicated::ConnectionGuard::check_result) returns a value or an error.
///
/// A function would have to box each attempt, because rustc cannot prove that the future of a
/// borrowing async closure is `Send`.
macro_rules! retry {
    ($conn:ident, $accept:expr, $attempt:expr) => {
        loop {
            let result = $attempt;
            if let Some(result) = $conn.check_result(result, $accept).await.transpose() {
                break result;
            }
        }
    };
}

pub(crate) use retry;
