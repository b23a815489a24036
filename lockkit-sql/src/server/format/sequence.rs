//! Fencing tokens from a PostgreSQL sequence, with the server's clock as a lower bound.
//!
//! A failover, a restore or `ALTER SEQUENCE` can move a sequence backwards. No fencing token
//! exceeds the clock in microseconds, so advancing the sequence to the clock skips every token that
//! was lost. The lower bound is applied to the sequence itself because earlier lockkit versions
//! generate tokens with a plain `nextval`.
//!
//! `setval` is not a compare-and-set, so two races could move the sequence back:
//!
//! - With `nextval`. The sequence is only advanced by at least [`RANGE`] values, far more than other
//!   sessions can consume between two consecutive function calls of this session.
//! - With another `setval`. A session locks the range of values that it found and the next one,
//!   then checks that the sequence is still there. These locks last until the commit, but the
//!   sequence has left both ranges by then, so a slow commit does not delay the next advance.

/// The number of values that one advisory lock covers.
const RANGE: i64 = 50_000;

/// How far the sequence may lag behind the clock, in microseconds.
const MAX_LAG: i64 = 2 * RANGE;

/// An expression that generates a fencing token. `{t}` stands for the table name.
///
/// Evaluate it before locking any row, because it may wait for another grant to commit. Its
/// advisory locks have two keys, and the first is the sequence's OID. Only a raw name with that
/// number can make strategy `advisory` conflict with them.
pub(crate) fn next_token() -> String {
    let sequence = r#"'"{t}_fence"'::regclass"#;
    let can_advance = can_advance(sequence);
    let lock = |offset: i64| {
        format!(
            "pg_advisory_xact_lock({sequence}::int, (s.drawn / {RANGE} + {offset})::bit(32)::int)"
        )
    };
    let lock_range = lock(0);
    let lock_next_range = lock(1);
    // `CASE` fixes the order of evaluation. The lock function never returns null.
    format!(
        "(SELECT CASE WHEN s.drawn > s.now - {MAX_LAG} THEN s.drawn
  WHEN NOT {can_advance} THEN s.drawn
  WHEN {lock_range} IS NULL THEN NULL
  WHEN {lock_next_range} IS NULL THEN NULL
  WHEN nextval({sequence}) < s.drawn + {RANGE} THEN setval({sequence}, s.now)
  ELSE nextval({sequence}) END
FROM (SELECT nextval({sequence}) AS drawn,
  (date_part('epoch', clock_timestamp()) * 1000000)::bigint AS now) AS s)"
    )
}

/// A condition: the user may set `sequence`, a `regclass`, and its maximum fits a timestamp.
pub(crate) fn can_advance(sequence: &str) -> String {
    format!(
        "(CASE WHEN has_sequence_privilege({sequence}, 'UPDATE') \
         THEN (pg_sequence_parameters({sequence})).maximum_value >= {} ELSE false END)",
        (1_i64 << 53) - 1
    )
}
