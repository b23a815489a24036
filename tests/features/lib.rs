//! This crate has no code. Its manifest selects the features for the tests of the workspace.
//!
//! `--all-features` would also enable `ring`, which sqlx prefers to aws-lc-rs. The tests would then
//! miss the TLS provider that most applications use.

// Cargo would otherwise report the dependency as unused.
use lockkit as _;
