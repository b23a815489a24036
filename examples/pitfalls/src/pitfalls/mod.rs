//! One module per pitfall. Each reproduces the problem and then applies the fix.

pub(crate) mod delete_without_compare;
pub(crate) mod expiry_too_short;
pub(crate) mod failover;
pub(crate) mod guard_dropped;
pub(crate) mod nested_acquire;
pub(crate) mod no_expiry;
pub(crate) mod released_before_commit;
pub(crate) mod too_coarse;
pub(crate) mod unbounded_wait;
