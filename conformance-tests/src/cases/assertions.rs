//! The assertions of the cases, which decide whether a failure may be repeated.
//!
//! These macros shadow the standard ones, so that a forgotten marker cannot hide a safety violation.
//!
//! | Assertion | In a `safety` case | In another case |
//! | --- | --- | --- |
//! | `assert_safe!` | Never repeated | Never repeated |
//! | `assert!`, `assert_eq!`, `assert_ne!` | Never repeated | Repeated on a starved machine |
//! | `assert_unless_starved!`, `assert_eq_unless_starved!` | Repeated on a starved machine | The same |
//!
//! `expect` and `panic!` report a failed request, so they count as the last row, even inside the
//! condition of an assertion.
//!
//! | To check | In a case | In another test |
//! | --- | --- | --- |
//! | A latency bound | `within`, `eventually`, `in_time`, `acquire_within`, `check_elapsed` | `conformance_tests::eventually`, `conformance_tests::is_on_time` |
//! | Exclusion, order or a lower bound on a time | `assert_safe!` | A plain assertion |
//!
//! If only speed distinguishes two causes, such as a release and an expiry, make the wrong one take
//! far longer than the bound, for example with `long_ttl`. Where that is impossible,
//! `strictly_within` enforces a limit in every run, and so does `eventually` with `Limit::Strict`.
//! Blocking code polls with `conformance_tests::servers::eventually`.

macro_rules! assert {
    ($condition:expr $(,)?) => {
        assert!($condition, "assertion failed: {}", stringify!($condition))
    };
    ($condition:expr, $($message:tt)+) => {
        std::assert!($crate::fixture::check::record_assertion($condition), $($message)+)
    };
}

macro_rules! assert_eq {
    ($left:expr, $right:expr $(, $($message:tt)*)?) => {
        match (&$left, &$right) {
            (left, right) => {
                $crate::fixture::check::record_assertion(*left == *right);
                std::assert_eq!(*left, *right $(, $($message)*)?);
            }
        }
    };
}

macro_rules! assert_ne {
    ($left:expr, $right:expr $(, $($message:tt)*)?) => {
        match (&$left, &$right) {
            (left, right) => {
                $crate::fixture::check::record_assertion(*left != *right);
                std::assert_ne!(*left, *right $(, $($message)*)?);
            }
        }
    };
}

/// Asserts a condition that an expired lease or a slow request can break in a correct backend.
macro_rules! assert_unless_starved {
    ($($arguments:tt)+) => { std::assert!($($arguments)+) };
}

/// Like `assert_unless_starved!`, for an equality.
macro_rules! assert_eq_unless_starved {
    ($($arguments:tt)+) => { std::assert_eq!($($arguments)+) };
}
